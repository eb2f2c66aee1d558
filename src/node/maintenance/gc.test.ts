/** Collections and sweeps of many chunks, and the sweep guard (./sweep-guard.ts) after a restart. */
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { inodePrefix, regionKey } from "#common/protocol/model/record-keys.ts";
import type { ChunkInfo } from "#node/chunks/chunk-store.ts";
import { PAGE_ENTRIES_MAX } from "#node/chunks/listing.ts";
import { SOLE_OWNER } from "#node/cluster/single-node.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { randomSessionId, TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { GarbageCollector, returningAtStart } from "./gc.ts";

/** These are more chunks than a crash is expected to leave behind. */
const IDS = Array.from({ length: 20 }, (_, i) => new Uint8Array(32).fill(i));
/** Every chunk is past this grace period, however the disk rounds its time. */
const NO_GRACE_MS = -1_000;
const SWEEP = { graceMs: NO_GRACE_MS, dryRun: false };
const SILENT = { info: () => undefined, error: () => undefined };
const ABSENT_SESSION = randomSessionId();

let node: TestNode;
beforeEach(async () => {
  node = await TestNode.start();
  const client = await node.client("acme");
  await client.call("namespaceCreate", { name: "data" });
  await Promise.all(IDS.map((id) => client.call("chunkPut", { id }, { body: [new Uint8Array(100)] })));
  const puts = [{ key: regionKey(5, 0), link: 0, chunks: IDS, value: new Uint8Array(1) }];
  await client.call("commit", { ns: "data", delta: makeDelta(1, { puts }) });
  await client.close();
});
afterEach(() => node.stop());

/** Restarts the node. The test collects in its place. */
async function restart(): Promise<Tenant> {
  await node.restart();
  await node.node.maintenance.collector.stop();
  return await node.node.tenant("acme");
}

function collectorOf(tenant: Tenant, isReturning = false): GarbageCollector {
  return new GarbageCollector(new Map([[tenant.name, tenant]]), 0, isReturning ? returningAtStart() : null, SILENT);
}

function expectSession({ holds }: Tenant): void {
  holds.expect(ABSENT_SESSION, 0, Number.POSITIVE_INFINITY);
}

test("[BACKUP-7] a sweep right after a restart does not queue the chunks of a missing namespace for deletion", async () => {
  await restart();
  rmSync(join(node.dataDir, "tenants/acme/namespaces/data"), { recursive: true });
  const tenant = await restart();
  expectSession(tenant);
  expect(await collectorOf(tenant, true).sweepAll(tenant, SWEEP)).toMatchObject({ keptChunks: IDS.length });
  tenant.holds.end(ABSENT_SESSION, false);
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(0);
  expect(await collectorOf(tenant).checkComplete(tenant, NO_GRACE_MS)).toStartWith("a sweep has stopped");
});

test("[BACKUP-7] chunks of deleted files that wait for a session stop no sweep after another restart", async () => {
  let tenant = await restart();
  expectSession(tenant);
  const client = await node.client("acme");
  await client.call("commit", { ns: "data", delta: makeDelta(1, { deletePrefixes: [inodePrefix(5)] }) });
  await client.close();
  for (let round = 0; round < 2; round++) expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(0);
  tenant = await restart();
  expect(await collectorOf(tenant).checkComplete(tenant, NO_GRACE_MS)).toBeNull();
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(IDS.length);
  expect(await tenant.find("data")?.shard.chunkCount()).toBe(0);
});

test.each([
  ["is handed over", { isLeaving: () => true }],
  ["has lost its owner's lease", { serves: () => false }],
])("[BACKUP-7] chunks of deleted files stop no sweep after a collection during which their tenant %s", async (_, change) => {
  let tenant = await restart();
  const client = await node.client("acme");
  await client.call("commit", { ns: "data", delta: makeDelta(1, { deletePrefixes: [inodePrefix(5)] }) });
  await client.close();
  const routing = { ...SOLE_OWNER, settled: () => void Object.assign(routing, change) };
  expect(await new GarbageCollector(new Map([[tenant.name, tenant]]), 0, null, SILENT, routing).collect(NO_GRACE_MS)).toBe(0);
  tenant = await restart();
  expect(await collectorOf(tenant).checkComplete(tenant, NO_GRACE_MS)).toBeNull();
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(IDS.length);
});

test("[BACKUP-7] chunks of a deleted namespace that wait for a session stop no later sweep", async () => {
  const tenant = await restart();
  expectSession(tenant);
  await tenant.deleteNamespace("data", true);
  const collector = collectorOf(tenant);
  collector.start();
  await until(() => tenant.holds.releasedUnnamed === 0, "the sweep");
  await collector.stop();
  tenant.holds.end(ABSENT_SESSION, false);
  expect(await collectorOf(tenant).checkComplete(tenant, NO_GRACE_MS)).toBeNull();
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(IDS.length);
});

function numberedId(number: number): Uint8Array {
  const id = new Uint8Array(32).fill(0xee);
  new DataView(id.buffer).setUint32(1, number);
  return id;
}

function orphanPage(page: number): ChunkInfo[] {
  return Array.from({ length: PAGE_ENTRIES_MAX }, (_, i) => ({ id: numberedId(page * PAGE_ENTRIES_MAX + i), bytes: 100, touchedMs: 1 }));
}

async function deleteFile(): Promise<void> {
  const client = await node.client("acme");
  await client.call("commit", { ns: "data", delta: makeDelta(1, { deletePrefixes: [inodePrefix(5)] }) });
  await client.close();
}

test("a sweep of 650,000 chunks in one part holds a few pages at a time", async () => {
  const tenant = await restart();
  await tenant.deleteNamespace("data", true);
  const PAGES = 650;
  let [listed, deleted, mostHeld] = [0, 0, 0];
  // A store of this size would take minutes to fill.
  Object.assign(tenant.chunks, {
    deletionsAtOnce: 100_000,
    async *listPart(part: number) {
      for (let page = 0; part === 0xee && page < PAGES; page++) {
        listed += PAGE_ENTRIES_MAX;
        mostHeld = Math.max(mostHeld, listed - deleted);
        yield orphanPage(page);
      }
    },
    async deleteBatch({ length }: readonly unknown[]) {
      deleted += length;
      return length;
    },
  });
  using _pauses = spyOn(Bun, "sleep").mockResolvedValue();
  await collectorOf(tenant).sweepAll(tenant, { ...SWEEP, force: true });
  expect(deleted).toBe(PAGES * PAGE_ENTRIES_MAX);
  expect(mostHeld).toBeLessThanOrEqual(25_000);
});

test("[SPACE-5] a sweep that does not end stops neither the collections nor the node", async () => {
  const tenant = await restart();
  let pages = 0;
  tenant.chunks.listPart = async function* () {
    for (; ; pages++) yield await Bun.sleep(1).then(() => []);
  };
  tenant.holds.forget(1);
  const collector = collectorOf(tenant);
  collector.start();
  await until(() => pages > 0, "the sweep");
  await deleteFile();
  await until(() => IDS.every((id) => !tenant.chunks.exists(id)), "the collection");
  await collector.stop();
});

test("a committed chunk is looked up in no namespace, and a released one is deleted", async () => {
  const tenant = await restart();
  const client = await node.client("acme");
  const [committed, released] = [numberedId(1), numberedId(2)];
  for (const id of [committed, released]) await client.call("chunkPut", { id }, { body: [new Uint8Array(100)] });
  const puts = [{ key: regionKey(6, 0), link: 0, chunks: [committed], value: new Uint8Array(1) }];
  await client.call("commit", { ns: "data", delta: makeDelta(1, { puts }) });
  await client.call("chunkRelease", { ids: [released] });
  using lookups = spyOn(tenant, "references");
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(1);
  expect(lookups.mock.calls.flatMap(([ids]) => ids.map((id) => id.toHex()))).toEqual([released.toHex()]);
  await client.call("commit", { ns: "data", delta: makeDelta(2, { deletePrefixes: [inodePrefix(6)] }) });
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(1);
});

test("[SPACE-5] a chunk that is written and deleted again during its collection is left for the next one", async () => {
  const tenant = await restart();
  await deleteFile();
  const client = await node.client("acme");
  const { chunks } = tenant;
  const deleteBatch = chunks.deleteBatch.bind(chunks);
  spyOn(chunks, "deleteBatch").mockImplementationOnce(async (batch, keep) => {
    const count = await deleteBatch(batch, keep);
    const { id } = batch[0];
    await client.call("chunkPut", { id }, { body: [new Uint8Array(100)] });
    const puts = [{ key: regionKey(6, 0), link: 0, chunks: [id], value: new Uint8Array(1) }];
    await client.call("commit", { ns: "data", delta: makeDelta(1, { puts }) });
    await client.call("commit", { ns: "data", delta: makeDelta(2, { deletes: [regionKey(6, 0)] }) });
    return count;
  });
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(IDS.length);
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(1);
});

test("while the queue of candidates is crowded, a shard keeps its list, and no sweep is needed", async () => {
  const tenant = await restart();
  await deleteFile();
  expectSession(tenant);
  for (let number = 0; !tenant.holds.isCrowded; number++) tenant.holds.postpone(numberedId(number));
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(0);
  expect(IDS.some((id) => tenant.holds.isQueued(id))).toBeFalse();
  tenant.holds.end(ABSENT_SESSION, false);
  tenant.holds.takeLoose();
  expect(await collectorOf(tenant).collect(NO_GRACE_MS)).toBe(IDS.length);
  expect(tenant.holds.hasForgotten).toBeFalse();
});

test("[SPACE-2] an upload from just before a restart is kept at first, even if the node knows no session that could commit it", async () => {
  const tenant = await restart();
  await tenant.chunks.put(new Uint8Array(32).fill(IDS.length), new Uint8Array(100), false);
  // The time of a file has fractions of a millisecond, and must not lie after the collector's start.
  await Bun.sleep(2);
  expect(await collectorOf(tenant, true).sweepAll(tenant, SWEEP)).toMatchObject({ keptChunks: 1, freedChunks: 0 });
  expect(await collectorOf(tenant).sweepAll(tenant, SWEEP)).toMatchObject({ keptChunks: 0, freedChunks: 1 });
});

function fileOf(id: Uint8Array): string {
  return join(node.dataDir, "tenants/acme/chunks", id.toHex().slice(0, 2), id.toHex());
}

test("[SPACE-17] a sweep reports a lost chunk of a closed namespace, until it is back or unreferenced", async () => {
  const tenant = await node.node.tenant("acme");
  const { collector, protection } = node.node.maintenance;
  const [first, second] = IDS;
  const content = readFileSync(fileOf(first));
  await tenant.chunkIndex.refresh();
  for (const { shard } of tenant.namespaces()) await shard.evict();
  for (const id of [first, second]) rmSync(fileOf(id));
  const sweep = async () => {
    await collector.sweepAll(tenant, SWEEP);
    return [collector.lossOf(tenant), protection.problems];
  };
  const problem = expect.stringContaining("chunks are corrupt or missing");
  expect(await sweep()).toEqual([expect.stringContaining("lost 2 chunks of tenant acme"), [problem]]);
  writeFileSync(fileOf(first), content);
  expect(await sweep()).toEqual([expect.stringContaining("lost 1 chunk of"), [problem]]);
  const client = await node.client("acme");
  await client.call("commit", { ns: "data", delta: makeDelta(1, { deletePrefixes: [inodePrefix(5)] }) });
  expect(await sweep()).toEqual([null, []]);
});

test("[SPACE-17] a listing that lacks stored chunks is no loss, and a complete one costs no read", async () => {
  const tenant = await restart();
  const collector = collectorOf(tenant);
  using reads = spyOn(tenant.chunks, "verify");
  await collector.sweepAll(tenant, SWEEP);
  expect(reads).not.toHaveBeenCalled();
  using _lagging = spyOn(tenant.chunks, "listPart").mockImplementation(async function* () {
    yield [];
  });
  await collector.sweepAll(tenant, SWEEP);
  expect([collector.lossOf(tenant), reads.mock.calls.length]).toEqual([null, IDS.length]);
});

test("[SPACE-17] a node sweeps a tenant 10 minutes after it has become its owner", async () => {
  const tenant = await restart();
  rmSync(fileOf(IDS[0]));
  const tenants = new Map<string, Tenant>();
  const collector = new GarbageCollector(tenants, 0, null, SILENT);
  using collections = spyOn(collector, "collect");
  const now = performance.now.bind(performance);
  let aheadMs = 0;
  using _clock = spyOn(performance, "now").mockImplementation(() => now() + aheadMs);
  const pass = async (ms: number): Promise<void> => {
    aheadMs += ms;
    collections.mockClear();
    await until(() => collections.mock.calls.length > 2);
  };
  collector.start();
  await pass(600_000);
  tenants.set(tenant.name, tenant);
  await pass(0);
  await pass(600_000);
  await until(() => collector.lossOf(tenant) !== null, "the sweep");
  await collector.stop();
});
