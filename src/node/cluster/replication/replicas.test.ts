/** A cluster with more nodes than a tenant has replicas: which nodes hold its metadata, and how that changes when a node joins. */

import { afterAll, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { dentryKey } from "#common/protocol/model/record-keys.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { etcdOf } from "../cluster-file.ts";
import { ranked } from "../state/placement.ts";
import { startEtcd, testClusterFile } from "../testing/etcd.ts";

const TIMEOUT_MS = 90_000;
const NAMES = ["a", "b", "c"];
const REPLICAS = 2;
const TENANT = "t";

const directory = mkdtempSync(join(tmpdir(), "kiseki-replicas-"));
const nodes = new Map<string, TestNode>();
const etcd = await startEtcd(join(directory, "etcd"));
afterAll(async () => {
  for (const node of nodes.values()) await node.stop();
  etcd.process.kill("SIGKILL");
  await etcd.process.exited;
  rmSync(directory, { recursive: true });
});

const replicasOf = (names: readonly string[]): string[] => ranked(TENANT, names).slice(0, REPLICAS).sort();
const holders = (): string[] =>
  [...nodes]
    .filter(([, { dataDir }]) => existsSync(join(dataDir, "tenants", TENANT, "namespaces/default/shard.db")))
    .map(([name]) => name)
    .sort();

test(
  "a tenant's metadata is only on its replicas: a new replica gets a copy, and a former one deletes its own",
  async () => {
    const file = await testClusterFile(etcd.url, directory, REPLICAS);
    const client = etcdOf(file);
    const add = async (name: string): Promise<void> =>
      void nodes.set(name, await TestNode.start({ cluster: { file, node: name, address: null } }));
    for (const name of NAMES) await add(name);
    // A node that has not heard of the last one would choose other replicas.
    await until(
      () => nodes.values().every(({ node }) => node.storage.member.nodes.addresses.length === NAMES.length),
      "all nodes to know each other",
    );
    const addrs = [...nodes.values()].map(({ address }) => address);
    const mount = await (nodes.get("a") as TestNode).client(TENANT, { addrs });
    let written = 0;
    const write = async (count: number): Promise<void> => {
      for (const end = written + count; written < end; written++) {
        const hash = new Uint8Array(16).fill(written);
        const put = { key: dentryKey(1, hash), link: 5, chunks: [], value: hash };
        await mount.call("commit", { ns: "default", delta: makeDelta(written + 1, { puts: [put] }) });
      }
    };
    await write(50);
    await until(() => holders().length === REPLICAS, "the replicas to have it");
    expect(holders()).toEqual(replicasOf(NAMES));

    // The new node's name is chosen to make it a replica. The log is truncated by then, so the node needs a database copy.
    const base = async (): Promise<number> => Number(Buffer.from((await client.get("kiseki/test/base/t/default"))?.value ?? []).toString());
    await until(async () => (await base()) > 0, "the log to be cut");
    const added = Array.from({ length: 1_000 }, (_, i) => `d${i}`).find((name) => replicasOf([...NAMES, name]).includes(name)) as string;
    await add(added);
    await write(50);
    const after = replicasOf([...NAMES, added]);
    const gone = replicasOf(NAMES).find((name) => !after.includes(name)) as string;
    await until(() => holders().includes(added), "the new node to have a copy");
    // A node keeps its copy while it owns the tenant, so drain it.
    await client.txn([], [{ put: `kiseki/test/drain/${gone}`, value: "" }]);
    await until(() => !holders().includes(gone), `node ${gone} to delete its copy`);
    expect(holders()).toEqual(after);

    for (const name of after) if (name !== added) await (nodes.get(name) as TestNode).node.stop();
    const { response } = await mount.call("range", { ns: "default", from: new Uint8Array(1), to: new Uint8Array(0), limit: 1_000 });
    expect(response.records.length).toBe(written);
    client.close();
  },
  TIMEOUT_MS,
);
