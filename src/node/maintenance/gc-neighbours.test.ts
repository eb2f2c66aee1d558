/** The cost of garbage collection in a tenant with many idle namespaces. */
import { afterAll, beforeAll, describe, expect, spyOn, test } from "bun:test";
import { inodePrefix, regionKey } from "#common/protocol/model/record-keys.ts";
import { OpenShards } from "#node/metadata/lazy-shard.ts";
import { SqliteShard } from "#node/metadata/sqlite/shard.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { GarbageCollector } from "./gc.ts";

/** Every chunk is past this grace period, however the disk rounds its time. */
const NO_GRACE_MS = -1_000;
const SWEEP = { graceMs: NO_GRACE_MS, dryRun: false };
const idOf = (n) => new Uint8Array(32).fill(n);

describe.each([6, 60])("with %d idle namespaces", (count) => {
  let node: TestNode;
  let tenant: Tenant;
  let collector: GarbageCollector;
  let deltas = 0;

  async function write(client, ns, chunks) {
    for (const id of chunks) await client.call("chunkPut", { id }, { body: [new Uint8Array(100)] });
    const puts = [{ key: regionKey(5, 0), link: 0, chunks, value: new Uint8Array(1) }];
    await client.call("commit", { ns, delta: makeDelta(++deltas, { puts }) });
  }

  async function writeAndDelete(chunks) {
    const client = await node.client("acme");
    await write(client, "default", chunks);
    await client.call("commit", { ns: "default", delta: makeDelta(++deltas, { deletePrefixes: [inodePrefix(5)] }) });
    await client.close();
  }

  const openNames = () => tenant.namespaces().flatMap(({ name, shard }) => (shard.isOpen ? [name] : []));

  async function closeAll() {
    await tenant.chunkIndex.refresh();
    for (const { shard } of tenant.namespaces()) await shard.evict();
  }

  beforeAll(async () => {
    node = await TestNode.start();
    const client = await node.client("acme");
    for (let i = 0; i < count; i++) {
      await client.call("namespaceCreate", { name: `p${i}` });
      await write(client, `p${i}`, [idOf(i)]);
    }
    await client.close();
    await node.restart();
    await node.node.maintenance.collector.stop();
    tenant = await node.node.tenant("acme");
    collector = new GarbageCollector(new Map([["acme", tenant]]), 0, null, { info: () => undefined, error: () => undefined });
  });
  afterAll(() => node.stop());

  test("after a restart, the namespaces are indexed without being opened", async () => {
    const located = await Array.fromAsync(tenant.chunkIndex.locate([idOf(2)]), ({ shard }) => shard === tenant.namespace("p2").shard);
    expect([located, openNames().filter((name) => name !== "default")]).toEqual([[true], []]);
  });

  test("[NODE-4] collections keep no namespace open", async () => {
    for (const { shard } of tenant.namespaces()) await shard.get([]);
    const now = performance.now.bind(performance);
    using _clock = spyOn(performance, "now").mockImplementation(() => now() + 61_000);
    await until(async () => (await collector.collect(NO_GRACE_MS)) === 0 && openNames().length === 0, "all namespaces are closed");
    expect(openNames()).toEqual([]);
  });

  test("a deletion opens only the namespaces that have its chunks", async () => {
    await closeAll();
    await writeAndDelete([idOf(200), idOf(3)]);
    using lookups = spyOn(SqliteShard.prototype, "holdsChunk");
    expect(await collector.collect(NO_GRACE_MS)).toBe(1);
    expect(openNames().sort()).toEqual(["default", "p3"]);
    expect(lookups.mock.calls.length).toBeLessThanOrEqual(4);
    expect([await tenant.chunks.exists(idOf(200)), await tenant.chunks.exists(idOf(3))]).toEqual([false, true]);
  });

  test("a sweep deletes the chunks of a deleted namespace, and looks into no idle one", async () => {
    using _recount = spyOn(tenant.chunkUsage.recount, "start").mockReturnValue(undefined);
    await tenant.deleteNamespace("p1", true);
    await closeAll();
    using opens = spyOn(OpenShards.prototype, "added");
    expect(await collector.sweepAll(tenant, SWEEP)).toMatchObject({ chunks: count, freedChunks: 1 });
    // The shared chunk of the last test may still be waiting for its check.
    expect(opens.mock.calls.length).toBeLessThanOrEqual(1);
    expect(await tenant.chunks.exists(idOf(1))).toBeFalse();
  });

  test("a recount reads each namespace once, and the next one only those that have changed", async () => {
    const last = tenant.namespaces().at(-1);
    const [chunk] = await last.shard.chunkRange(new Uint8Array(), null, 1);
    const readByRecount = async () => {
      await last.shard.correctChunks([{ ...chunk, isCounted: false }]);
      await tenant.chunkIndex.refresh();
      using reads = spyOn(SqliteShard.prototype, "chunkRange");
      tenant.chunkUsage.recount.start();
      await until(async () => (await last.shard.chunkRows([chunk.id]))[0].isCounted, "the chunk counts again");
      return reads.mock.calls.length;
    };
    expect([await readByRecount(), await readByRecount()]).toEqual([count, 1]);
  });
});
