/** A tenant's usage, compared with the objects in its store. */

import { Database } from "bun:sqlite";
import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { inodePrefix, regionKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { ObjectChunkStore } from "#node/chunks/objects/object-chunk-store.ts";
import { MemoryObjects } from "#node/chunks/testing/memory-objects.ts";
import { GarbageCollector } from "#node/maintenance/gc.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { Tenant } from "#node/tenant/tenant.ts";
import { until } from "#test/support/deadline.ts";
import type { TenantLimits } from "./limits.ts";

const SESSION = new Uint8Array(16).fill(1);
const NAMESPACES = ["a", "b", "c"];
const NO_GRACE_MS = -1_000;
const SILENT = { info: () => undefined, error: () => undefined };
const SPACE = { totalBytes: 2 ** 50, freeBytes: 2 ** 50 };
/** Makes a shard one of 0.3.0. */
const REMOVE_SIZES = `
${["chunk_added", "chunk_changed", "chunk_removed", "unsized_added", "unsized_revived"].map((name) => `DROP TRIGGER ${name};`).join("")}
DROP TABLE chunk_sums; ALTER TABLE chunk_refs DROP COLUMN bytes; ALTER TABLE chunk_refs DROP COLUMN counted;`;

const idOf = (n: number): Uint8Array => new Uint8Array(Bun.SHA256.hash(String(n)).buffer);
const bodyOf = (n: number): Uint8Array => new Uint8Array(100 + ((n * 997) % 9_000)).fill(n);
const range = (from: number, to: number): number[] => Array.from({ length: to - from }, (_, i) => from + i);

let root: string;
let directory: string;
let objects: MemoryObjects;
let limits: TenantLimits;
let engine: SqliteEngine;
let tenant: Tenant;
let collector: GarbageCollector;
let deltaId = 0;
/** The tenant and the error of each warning. */
let warnings: string[];
const logger = { warn: ({ tenant, err }) => warnings.push(`${tenant}: ${err.message}`) };

async function open(): Promise<void> {
  engine = new SqliteEngine(directory);
  tenant = new Tenant("t", engine, new ObjectChunkStore(objects, { promised: { bytes: 0 }, space: () => SPACE }), {
    limits: () => limits,
    logger,
  });
  await tenant.load();
  collector = new GarbageCollector(new Map([["t", tenant]]), 0, null, SILENT);
}

async function close(): Promise<void> {
  tenant.close();
  await engine.close();
}

/** Goes on with the files as a killed process leaves them. */
async function crash(): Promise<void> {
  const copy = mkdtempSync(join(root, "run-"));
  cpSync(directory, copy, { recursive: true });
  await close();
  directory = copy;
  await open();
}

async function changeShards(sql: string): Promise<void> {
  await close();
  for (const ns of NAMESPACES) {
    removeSums(engine.fileOf("t", ns));
    using db = new Database(engine.fileOf("t", ns));
    db.run(sql);
  }
  await open();
}

beforeEach(async () => {
  root = mkdtempSync(join(tmpdir(), "kiseki-usage-"));
  [directory, objects, limits, warnings] = [join(root, "first"), new MemoryObjects(), {}, []];
  await open();
  for (const ns of NAMESPACES) await tenant.createNamespace(ns);
});
afterEach(async () => {
  await close();
  rmSync(root, { recursive: true });
});

const upload = (...numbers: number[]) => Promise.all(numbers.map((n) => tenant.putChunk(SESSION, idOf(n), bodyOf(n))));
const commit = (ns: string, parts: object) =>
  tenant.commit(tenant.namespace(ns), { id: SESSION, session: null }, makeDelta(++deltaId, parts));
const refer = (ns: string, ino: number, numbers: number[]) =>
  commit(ns, { puts: [{ key: regionKey(ino, 0), link: 0, chunks: numbers.map(idOf), value: new Uint8Array(8) }] });
const remove = (ns: string, ino: number) => commit(ns, { deletePrefixes: [inodePrefix(ino)] });
const storedBytes = (): number => objects.objects.values().reduce((sum, { bytes }) => sum + bytes.length, 0);

async function write(ns: string, ino: number, numbers: number[]): Promise<void> {
  await upload(...numbers);
  await refer(ns, ino, numbers);
}

async function chunkBytes(usage = tenant.usage()): Promise<number> {
  let { bytes } = await usage;
  for (const { shard } of await tenant.shards()) bytes -= (await shard.usage()).bytes;
  return bytes;
}

/** Corrections run in the background, and so do a node's collections. */
async function expectStoredBytes(): Promise<void> {
  await until(async () => {
    await collector.collect(NO_GRACE_MS);
    return (await chunkBytes()) === storedBytes();
  }, "the usage to equal the stored bytes").catch(() => undefined);
  expect(await chunkBytes()).toBe(storedBytes());
}

async function sweep(): Promise<void> {
  await collector.collect(NO_GRACE_MS);
  await collector.sweepAll(tenant, { graceMs: NO_GRACE_MS, dryRun: false, force: true });
}

test("[NODE-7] a chunk counts once from its upload to its deletion, however many namespaces share it", async () => {
  const [lists, counted] = [spyOn(objects, "list"), [] as number[]];
  const steps = [
    () => upload(1),
    () => refer("a", 5, [1]),
    () => write("b", 5, [1]),
    () => remove("a", 5),
    () => collector.collect(NO_GRACE_MS),
    crash,
    () => remove("b", 5),
  ];
  for (const step of steps) {
    await step();
    counted.push(await chunkBytes());
  }
  expect(counted).toEqual(steps.map(() => bodyOf(1).length + 8));
  await collector.collect(NO_GRACE_MS);
  expect([storedBytes(), await chunkBytes(), lists.mock.calls.length]).toEqual([0, 0, 0]);
});

test("[NODE-7] neither uploads without a commit, nor churn, nor deleted namespaces exceed the limit", async () => {
  limits = { bytes: 100_000 };
  const writers = {
    uncommitted: (n: number) => upload(n),
    churn: (n: number) => write("a", 5, [n]),
    namespaces: async (n: number) => {
      await upload(n);
      await tenant.createNamespace("brief");
      await refer("brief", 5, [n]);
      await tenant.deleteNamespace("brief", true);
    },
  };
  for (const writer of Object.values(writers)) {
    const fill = async (): Promise<void> => {
      for (const n of range(0, 100)) await writer(n);
    };
    await expect(fill()).rejects.toMatchObject({ code: "over_quota" });
    expect(storedBytes()).toBeWithin(90_000, 100_001);
    tenant.holds.end(SESSION, false);
    await remove("a", 5);
    await sweep();
    expect([storedBytes(), await chunkBytes()]).toEqual([0, 0]);
  }
});

test("[NODE-7, SPACE-6] a deleted namespace's garbage stops counting, and the chunks that it shared do not", async () => {
  await write("a", 5, [1, 2]);
  await write("a", 6, [3]);
  await write("b", 5, [2]);
  await remove("a", 6);
  await tenant.retireNamespace("a", 3_600);
  await sweep();
  expect(objects.objects.size).toBe(2);
  await expectStoredBytes();
  await tenant.reviveNamespace("a");
  await tenant.deleteNamespace("a", true);
  await sweep();
  expect(objects.objects.size).toBe(1);
  await expectStoredBytes();
});

test("[NODE-7] a chunk that is referenced and removed again during its collection needs no sweep", async () => {
  await write("a", 5, [1]);
  await remove("a", 5);
  const usage = tenant.chunkUsage;
  const [collecting, handOver] = [usage.collecting.bind(usage), usage.handOver.bind(usage)];
  spyOn(usage, "collecting").mockImplementationOnce(async (shard, ids) => {
    await collecting(shard, ids);
    await write("a", 5, [1]);
  });
  spyOn(usage, "handOver").mockImplementationOnce(async (ids) => {
    await handOver(ids);
    await remove("a", 5);
  });
  expect(await collector.collect(NO_GRACE_MS)).toBe(0);
  expect(await chunkBytes()).toBe(bodyOf(1).length + 8);
  expect(await collector.collect(NO_GRACE_MS)).toBe(1);
  expect([storedBytes(), await chunkBytes()]).toEqual([0, 0]);
});

test("[NODE-7] usage equals the stored bytes after random work with crashes", async () => {
  const pick = (count: number): number => Math.floor(Math.random() * count);
  const some = (): number[] => [...new Set(range(0, 2 + pick(8)).map(() => pick(60)))];
  // A release or a commit uses up the session's hold, so they avoid the chunks that the writes of their batch need.
  let batches = 0;
  const toWrite = (): number[] => some().filter((n) => n % 2 === batches % 2);
  const others = (): number[] => some().filter((n) => n % 2 !== batches % 2);
  const ns = (): string => NAMESPACES[pick(NAMESPACES.length)] ?? "";
  const steps = [
    () => write(ns(), 5 + pick(8), toWrite()),
    () => write(ns(), 5 + pick(8), toWrite()),
    () => refer(ns(), 5 + pick(8), others()).catch((error) => expect(error.code).toBe("missing_chunk")),
    () => remove(ns(), 5 + pick(8)),
    () => upload(...some()),
    async () => tenant.holds.settle(SESSION, others().map(idOf)),
  ];
  for (let round = 0; round < 4; round++) {
    for (let batch = 0; batch < 25; batch++, batches++)
      await Promise.all([collector.collect(NO_GRACE_MS), ...range(0, 6).map(() => steps[pick(steps.length)]?.())]);
    // Without a crash, no sweep is needed.
    await expectStoredBytes();
    await Promise.all(range(0, 10).map(() => steps[pick(steps.length)]?.()));
    await crash();
    await sweep();
    await expectStoredBytes();
  }
});

test("[NODE-7] a sweep corrects chunks that count twice or not at all", async () => {
  // More rows than one page of a recount.
  const numbers = range(0, 6_000).map((n) => n * 9_000);
  await upload(...numbers);
  for (const ns of NAMESPACES) await refer(ns, 5, numbers);
  await changeShards("UPDATE chunk_refs SET counted = hex(id) < '4'");
  expect(await chunkBytes()).not.toBe(storedBytes());
  await sweep();
  await expectStoredBytes();
});

test("[NODE-7, NODE-8] data of an earlier release gets its sizes from one listing, for which no write waits, and which resumes", async () => {
  const numbers = range(0, 20_000).map((n) => n * 9_000);
  await write("a", 5, numbers);
  await write("b", 5, numbers.slice(0, 100));
  await changeShards(REMOVE_SIZES);
  limits = { bytes: 2 ** 30, perNamespace: { b: { bytes: 2 ** 30 } } };
  const byPart = Map.groupBy(objects.objects, ([name]) => Number.parseInt(name.slice(0, 2), 16));
  const outage = Promise.withResolvers<never>();
  const lists = spyOn(objects, "list").mockImplementation(async (part) => {
    if (part >= 240 && Bun.peek.status(outage.promise) === "pending") await outage.promise;
    const found = (byPart.get(part) ?? []).map(([name, { bytes, modifiedMs }]) => ({ name, bytes: bytes.length, modifiedMs }));
    return { objects: found, cursor: null };
  });
  const reports = [tenant.usage(), tenant.quotas.report(tenant.namespace("b"))];
  await write("b", 6, [1]);
  await until(() => lists.mock.calls.some(([part]) => part >= 240), "the listing to reach the outage");
  expect(reports.map(Bun.peek.status)).toEqual(["pending", "pending"]);
  outage.reject(new NodeError("io", "the store is down"));
  expect((await Promise.allSettled(reports)).map(({ status }) => status)).toEqual(["rejected", "rejected"]);
  expect(warnings).toEqual(["t: the store is down"]);

  await crash();
  lists.mockClear();
  const stats = spyOn(objects, "stat");
  expect(await chunkBytes()).toBe(storedBytes());
  expect(lists.mock.calls.length).toBeWithin(16, 64);
  const { used } = await tenant.quotas.report(tenant.namespace("b"));
  expect(used.bytes).toBe(101 * 4_096 + (await tenant.namespace("b").shard.usage()).bytes);
  await crash();
  lists.mockClear();
  expect([await chunkBytes(), lists.mock.calls.length, stats.mock.calls.length]).toEqual([storedBytes(), 0, 0]);
});

test("[NODE-7] a lost chunk of an earlier release counts again once it is repaired", async () => {
  await write("a", 5, [1, 2]);
  await changeShards(REMOVE_SIZES);
  const [name, lost] = objects.objects.entries().next().value;
  objects.objects.delete(name);
  expect(await chunkBytes()).toBe(storedBytes());
  objects.objects.set(name, lost);
  await sweep();
  await expectStoredBytes();
});
