/** An etcd with limits below the defaults refuses transactions permanently. That must not hang a tenant. */
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { dentryKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { etcdOf } from "../cluster-file.ts";
import { startEtcd, testClusterFile } from "../testing/etcd.ts";
import { ParallelParts } from "./parallel-parts.ts";
import { TenantLog } from "./tenant-log.ts";

const REQUEST_MAX_BYTES = 16 * 1024;
const OPERATIONS_MAX = 8;
const VALUE_BYTES = 256;

const directory = mkdtempSync(join(tmpdir(), "kiseki-refusing-"));
const server = await startEtcd(join(directory, "etcd"), [`--max-request-bytes=${REQUEST_MAX_BYTES}`, `--max-txn-ops=${OPERATIONS_MAX}`]);
const file = await testClusterFile(server.url, directory, 1);
const etcd = etcdOf(file);
const nodes: TestNode[] = [];
const parallelParts = new ParallelParts();
const nothing = (): void => undefined;
afterAll(async () => {
  for (const node of nodes) await node.stop();
  etcd.close();
  server.process.kill("SIGKILL");
  await server.process.exited;
  rmSync(directory, { recursive: true });
});

test("a transaction that is too large for etcd is split, and all its changes are applied in order", async () => {
  const { revision: epoch } = await etcd.txn([], [{ put: "split/owner/t", value: "me" }]);
  const etcdQuota = { isFull: false, refused: nothing, require: nothing };
  const log = new TenantLog({
    etcd,
    prefix: "split/",
    tenant: "t",
    epoch,
    head: null,
    isOwner: () => true,
    onLost: nothing,
    etcdQuota,
    parallelParts,
  });
  const keys = Array.from({ length: 5 * OPERATIONS_MAX }, (_, i) => `k/${100 + i}`);
  log.push(...keys.map((put) => ({ put, value: new Uint8Array(REQUEST_MAX_BYTES / 4) })));
  await log.barrier();
  const revisions = (await etcd.list("split/k/")).values.map(({ modRevision }) => modRevision);
  expect(revisions).toHaveLength(keys.length);
  expect(revisions).toEqual(revisions.toSorted((a, b) => a - b));
});

test("a change that etcd permanently refuses fails with etcd's reason, is logged and not applied, and the tenant is served again", async () => {
  const errors: object[] = [];
  const logger = { debug: nothing, info: nothing, warn: nothing, error: (fields: object) => void errors.push(fields) };
  const node = await TestNode.start({ cluster: { file, node: "a", address: null }, logger });
  nodes.push(node);
  const commit = (client: NodeClient, id: number, records: number) => {
    const puts = Array.from({ length: records }, () => ({
      key: dentryKey(1, crypto.getRandomValues(new Uint8Array(16))),
      link: 5,
      chunks: [],
      value: new Uint8Array(VALUE_BYTES),
    }));
    return client.call("commit", { ns: "default", delta: makeDelta(id, { puts }) });
  };
  const [bystander, sender] = [await node.client("t", { requestTimeoutMs: 60_000 }), await node.client("t", { requestTimeoutMs: 60_000 })];
  await commit(bystander, 1, 1);
  const refused = await commit(sender, 1, REQUEST_MAX_BYTES / VALUE_BYTES).catch((error: unknown) => error);
  expect(refused).toMatchObject({ code: "io", message: "the cluster's etcd refuses this change: etcdserver: request is too large" });
  await commit(sender, 2, 1);
  await commit(bystander, 2, 1);
  const { response } = await bystander.call("range", { ns: "default", from: new Uint8Array(1), to: new Uint8Array(0), limit: 100 });
  expect(response.records).toHaveLength(3);
  expect(errors.filter((fields) => Object.hasOwn(fields, "reason"))).toEqual([{ tenant: "t", reason: "etcdserver: request is too large" }]);
});
