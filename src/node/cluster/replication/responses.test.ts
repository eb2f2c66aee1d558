/** What a project's requests wait for while etcd has not confirmed another project's entries. */
import { afterAll, expect, spyOn, test } from "bun:test";
import { dentryKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { cleanUp, tempDirectory } from "#test/support/resources.ts";
import { EtcdClient } from "../etcd/client.ts";
import { startEtcd, testClusterFile } from "../testing/etcd.ts";
import { TenantLog } from "./tenant-log.ts";

const server = await startEtcd(tempDirectory("etcd-"));
const file = await testClusterFile(server.url, tempDirectory("cluster-"), 1);
const node = await TestNode.start({ cluster: { file, node: "a", address: null } });
afterAll(async () => {
  await node.stop();
  server.process.kill("SIGKILL");
  await server.process.exited;
  await cleanUp();
});

const connect = (tenant: string): Promise<NodeClient> => node.client(tenant, { requestTimeoutMs: 60_000 });
const read = (client: NodeClient, ns: string) => client.call("range", { ns, from: new Uint8Array(1), to: new Uint8Array(0), limit: 9 });

let deltas = 0;
function commit(client: NodeClient, ns: string, records = 1, bytes = 8) {
  const put = () => ({ key: dentryKey(1, crypto.getRandomValues(new Uint8Array(16))), link: 5, chunks: [], value: new Uint8Array(bytes) });
  return client.call("commit", { ns, delta: makeDelta(++deltas, { puts: Array.from({ length: records }, put) }) });
}

/** Holds the transactions with a key that contains `text`. `keys` lists those keys in the order of their sending. */
function holdWrites(text: string): { keys: string[]; release: () => void } & Disposable {
  const { promise, resolve } = Promise.withResolvers<void>();
  const keys: string[] = [];
  const { txn } = EtcdClient.prototype;
  const spy = spyOn(EtcdClient.prototype, "txn").mockImplementation(async function (this: EtcdClient, compares, changes) {
    const held = changes.flatMap((change) => ("put" in change && change.put.includes(text) ? [change.put] : []));
    for (const key of held) keys.push(key);
    if (held.length > 0) await promise;
    return await txn.call(this, compares, changes);
  });
  const dispose = (): void => {
    resolve();
    spy.mockRestore();
  };
  return { keys, release: resolve, [Symbol.dispose]: dispose };
}

/** Sends a request, and returns when its response is ready and waits for etcd. */
async function untilHeld(send: () => Promise<unknown>): Promise<{ response: Promise<unknown> }> {
  using barrier = spyOn(TenantLog.prototype, "barrier");
  const response = send();
  await until(() => barrier.mock.results.some(({ value }) => value !== null), "the response to wait");
  return { response };
}

test("[CLUSTER-29] an unconfirmed entry holds the responses that can reveal it, and later ones on their connections, but no others", async () => {
  const writer = await connect("t");
  const [reader, counter, failing, bystander] = await Promise.all(Array.from({ length: 4 }, () => connect("t")));
  await writer.call("namespaceCreate", { name: "other" });
  await commit(writer, "default");
  await read(bystander, "other");

  using writes = holdWrites("~log/t/");
  const requests = {
    commit: () => commit(writer, "default"),
    read: () => read(reader, "default"),
    "later read": () => read(reader, "other"),
    usage: () => counter.call("statfs", { ns: "other" }),
    error: () => read(failing, "missing").catch(() => undefined),
  };
  const ended: string[] = [];
  for (const [name, send] of Object.entries(requests)) void (await untilHeld(send)).response.then(() => ended.push(name));
  await read(bystander, "other");
  await bystander.call("ping", {});
  expect(ended).toEqual([]);
  writes.release();
  await until(() => ended.length === Object.keys(requests).length, "all responses");
  expect(ended.filter((name) => name.endsWith("read"))).toEqual(["read", "later read"]);
});

test("[CLUSTER-29] an unconfirmed change of the whole tenant holds the responses of every namespace", async () => {
  const [admin, reader] = [await connect("u"), await connect("u")];
  await read(reader, "default");
  using writes = holdWrites("ns/u/new");
  const created = admin.call("namespaceCreate", { name: "new" });
  await until(() => writes.keys.length > 0, "the namespace's key");
  const { response } = await untilHeld(() => read(reader, "default"));
  expect(Bun.peek.status(response)).toBe("pending");
  writes.release();
  await Promise.all([created, response]);
});

test.each([
  { size: "small", tenant: "v", records: 1, bytes: 8 },
  { size: "large", tenant: "w", records: 4, bytes: 30_000 },
])("[CLUSTER-30] a project's $size change follows one batch of another's import, not all", async ({ tenant, records, bytes }) => {
  const [importer, other] = [await connect(tenant), await connect(tenant)];
  await importer.call("namespaceCreate", { name: "import" });
  await Promise.all([commit(importer, "import"), commit(other, "default")]);

  using writes = holdWrites(`~log/${tenant}/`);
  using pushes = spyOn(TenantLog.prototype, "pushEntry");
  using turns = spyOn(TenantLog.prototype, "awaitTurn");
  const asked = (ns: string): number => [...turns.mock.calls, ...pushes.mock.calls].filter((call) => call.includes(ns)).length;
  const imports = Array.from({ length: 4 }, () => commit(importer, "import", 30, 30_000));
  await until(() => turns.mock.results.some(({ value }) => value !== null), "the import's second batch to wait");
  const change = commit(other, "default", records, bytes);
  await until(() => asked("default") > 0, "the other project's change");
  writes.release();
  await Promise.all([change, ...imports]);
  const entries = new Set(writes.keys.map((key) => key.slice(0, key.lastIndexOf("/"))));
  expect([...entries].map((entry) => entry.split("/").at(-2))).toEqual(["import", "default", "import", "import", "import"]);
});
