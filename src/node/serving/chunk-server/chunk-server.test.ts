/** Two cluster nodes in one process, with an etcd: chunk transfers through the node that does not own the tenant. */

import { afterAll, beforeAll, expect, spyOn, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { FIRST_NAMESPACE_EPOCH } from "#common/protocol/model/namespace-epochs.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { LocalChunkStore } from "#node/chunks/local/local.ts";
import { codeOf } from "#node/chunks/testing/conformance.ts";
import { startEtcd, testClusterFile } from "#node/cluster/testing/etcd.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";

const TIMEOUT_MS = 60_000;
const NS = "default";
const GRACE_MS = 50;
const directory = mkdtempSync(join(tmpdir(), "kiseki-carrier-"));
const chunks = join(directory, "chunks");
let etcd: Bun.Subprocess;
const nodes: TestNode[] = [];

beforeAll(async () => {
  const { url, process } = await startEtcd(join(directory, "etcd"));
  etcd = process;
  const file = await testClusterFile(url, directory, 2);
  for (const node of ["a", "b"]) nodes.push(await TestNode.start({ cluster: { file, node, address: null }, gcGraceMs: GRACE_MS }));
}, TIMEOUT_MS);
afterAll(async () => {
  for (const node of nodes) await node.stop();
  etcd.kill("SIGKILL");
  await etcd.exited;
  rmSync(directory, { recursive: true });
});

const idOf = (n: number) => new Uint8Array(32).fill(n);
const BODY = new Uint8Array(1_000).fill(1);
const stored = (n: number) => readdirSync(join(chunks, "acme", n.toString(16).padStart(2, "0")));

async function putBy(proxy: NodeClient, owner: NodeClient, n: number): Promise<boolean> {
  const { receipt } = (await proxy.call("chunkPut", { id: idOf(n) }, { body: [BODY] })).response;
  return (await owner.call("chunkReceipts", { receipts: [{ id: idOf(n), receipt }] })).response.areStored[0];
}

test(
  "a chunk that another node stored is kept with its receipt and collected when unreferenced, which invalidates older receipts",
  async () => {
    const [first] = nodes as [TestNode];
    const client = await first.client("acme", { addrs: nodes.map(({ address }) => address) });
    const { members } = (await client.call("discover", {})).response;
    const owner = members.find(({ role }) => role === "owner")?.address;
    const other = nodes.find(({ address }) => address !== owner) as TestNode;
    await until(async () => other.node.storage.member.tenants.knows("acme"), "the other node to have heard of the tenant");
    const proxy = await first.client("acme", { addrs: [other.address], role: "chunks" });
    const commit = async (id: number, n: number | null) => {
      const puts = [{ key: regionKey(5, 0), link: 0, chunks: n === null ? [] : [idOf(n)], value: new Uint8Array(1) }];
      return (await client.call("commit", { ns: NS, delta: makeDelta(id, { puts }) })).response;
    };

    expect(await putBy(proxy, client, 1)).toBeTrue();
    // The chunk stays held, although it is unreferenced and the grace period is over.
    await Bun.sleep(10 * GRACE_MS);
    expect(stored(1)).toEqual([idOf(1).toHex()]);
    expect(await commit(1, 1)).toMatchObject({ ok: true });
    const { receipt } = (await proxy.call("chunkPut", { id: idOf(1) }, { body: [BODY] })).response;
    expect(await commit(2, null)).toMatchObject({ ok: true });
    await until(async () => stored(1).length === 0, "the chunk to go");
    expect((await client.call("chunkReceipts", { receipts: [{ id: idOf(1), receipt }] })).response.areStored[0]).toBeFalse();
    expect(await putBy(proxy, client, 1)).toBeTrue();
    expect(await commit(3, 1)).toMatchObject({ ok: true });
    expect((await proxy.call("chunkGet", { id: idOf(1), offset: 0, length: 1_000 })).body).toEqual(BODY);

    // The next owner does not know the sessions' holds, and does not trust receipts from before its start.
    expect(await putBy(proxy, client, 2)).toBeTrue();
    const before = (await proxy.call("chunkPut", { id: idOf(3) }, { body: [BODY] })).response.receipt;
    await (nodes.find((node) => node !== other) as TestNode).restart();
    expect(await commit(4, 2)).toMatchObject({ ok: true });
    expect((await client.call("chunkReceipts", { receipts: [{ id: idOf(3), receipt: before }] })).response.areStored[0]).toBeTrue();
  },
  TIMEOUT_MS,
);

test(
  "[GRANT-6] on a store without exclusive creation, only the owner accepts the chunks of a tenant with grants",
  async () => {
    using _probe = spyOn(LocalChunkStore.prototype, "hasExclusiveCreate").mockResolvedValue(false);
    const [first] = nodes as [TestNode];
    const client = await first.client("granting", { addrs: nodes.map(({ address }) => address) });
    const owner = (await client.call("discover", {})).response.members.find(({ role }) => role === "owner")?.address;
    const other = nodes.find(({ address }) => address !== owner) as TestNode;
    await until(async () => other.node.storage.member.tenants.knows("granting"), "the other node to have heard of the tenant");
    const proxy = await first.client("granting", { addrs: [other.address], role: "chunks" });
    const put = (by: NodeClient) => codeOf(by.call("chunkPut", { id: idOf(9) }, { body: [BODY] }));
    expect(await put(proxy)).toBe("done");
    for (const epoch of [1, FIRST_NAMESPACE_EPOCH]) await client.call("keyPut", { epoch, wrapped: new Uint8Array(40) });
    await until(async () => (await put(proxy)) === "over_quota", "the other node to refuse");
    expect(await put(client)).toBe("done");
  },
  TIMEOUT_MS,
);
