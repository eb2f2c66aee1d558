import { Database } from "bun:sqlite";
import { expect, spyOn, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Delta } from "#common/protocol/messages.ts";
import { inodeKey, inodePrefix, regionKey, xattrKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { FairScheduler } from "#common/transport/rpc-server/fair-scheduler.ts";
import { until } from "#test/support/deadline.ts";
import { Drops } from "../tables/drops.ts";
import { engineConformance } from "../testing/conformance.ts";
import { SqliteEngine } from "./engine.ts";

function makeDirectory(): string {
  return mkdtempSync(join(tmpdir(), "kiseki-sqlite-"));
}

engineConformance("sqlite", () => {
  const directory = makeDirectory();
  return { open: () => new SqliteEngine(directory), destroy: () => rmSync(directory, { recursive: true }) };
});

const SESSION = new Uint8Array(16).fill(1);
function putDelta(id: number, key: Uint8Array, value: Uint8Array, chunks: Uint8Array[] = []): Delta {
  const puts = [{ key, link: 0, chunks, value }];
  return {
    id,
    resolvedBelow: 0,
    checks: [],
    puts,
    deletes: [],
    deletePrefixes: [],
    bumps: [],
    leases: [],
    durable: false,
    wantsExclusive: false,
    isBuffered: false,
  };
}

test("invalid names never become paths", async () => {
  const engine = new SqliteEngine(makeDirectory());
  for (const name of ["..", "a/b", "", ".hidden", "a\0b", "A", "x".repeat(65)]) {
    await expect(engine.open("tenant", name)).rejects.toMatchObject({ code: "bad_request" });
    await expect(engine.open(name, "default")).rejects.toMatchObject({ code: "bad_request" });
  }
});

test("opens and deletions of one name take effect in the order of their calls", async () => {
  const directory = makeDirectory();
  const engine = new SqliteEngine(directory);
  const [first, , second] = await Promise.all([engine.open("t", "x"), engine.forget("t", "x"), engine.open("t", "x")]);
  expect(() => first.state()).toThrow("the namespace was deleted");
  expect(await second.get([inodeKey(5)])).toEqual([null]);
  expect(await engine.open("t", "x")).toBe(second);
  await Promise.all([engine.open("t", "y"), engine.forget("t", "y")]);
  expect(engine.list("t")).toEqual(["x"]);
  await engine.close();
  rmSync(directory, { recursive: true });
});

test("a record modified on disk is corrupt, and verify reports it", async () => {
  const directory = makeDirectory();
  let engine = new SqliteEngine(directory);
  let shard = await engine.open("t", "default");
  const chunk = new Uint8Array(32).fill(3);
  await shard.commit({ session: SESSION, delta: putDelta(1, inodeKey(5), new Uint8Array([1, 2, 3])) });
  await shard.commit({ session: SESSION, delta: putDelta(2, inodeKey(6), new Uint8Array([1, 2, 3])) });
  await shard.commit({ session: SESSION, delta: putDelta(3, regionKey(6, 0), new Uint8Array(9), [chunk]) });
  await engine.close();
  const db = new Database(join(directory, "t/namespaces/default/shard.db"));
  db.run("UPDATE records SET value = x'010204' WHERE key = ?", [inodeKey(5)]);
  db.run("UPDATE chunk_refs SET refs = 2");
  db.close();
  removeSums(join(directory, "t/namespaces/default/shard.db"));
  const reported: string[] = [];
  engine = new SqliteEngine(directory, { onCorrupt: (tenant, namespace, record) => reported.push(`${tenant}/${namespace}: ${record}`) });
  shard = await engine.open("t", "default");
  // The corrupt value is omitted, so the other records in the same request are still returned.
  expect(await shard.get([inodeKey(5), inodeKey(6)])).toMatchObject([{ value: new Uint8Array() }, { value: new Uint8Array([1, 2, 3]) }]);
  expect(await shard.get([inodeKey(5)])).toMatchObject([{ version: 1 }]);
  expect(reported).toEqual([`t/default: ${inodeKey(5).toHex()} (inode 5)`]);
  const lines: string[] = [];
  for await (const line of shard.verify(() => {})) lines.push(line);
  expect(lines).toEqual([
    `record ${inodeKey(5).toHex()} (inode 5): checksum mismatch`,
    `chunk ${chunk.toHex()}: counted 2 references, records declare 1`,
  ]);
  await engine.close();
  rmSync(directory, { recursive: true });
});

test("concurrent large reads run in order, each is consistent, and commits do not wait for them", async () => {
  const scheduler = new FairScheduler();
  const [heavy, other] = [scheduler.tenantQueue("t"), scheduler.tenantQueue("other")];
  const directory = makeDirectory();
  const engine = new SqliteEngine(directory, { tenantQueue: () => heavy });
  const shard = await engine.open("t", "default");
  const keys = [5, 6, 7, 8].map(inodeKey);
  for (const [i, key] of keys.entries())
    await shard.commit({ session: SESSION, delta: putDelta(i + 1, key, new Uint8Array(300_000).fill(i)) });
  const order: number[] = [];
  let left = 20;
  for (let n = 0; n < 20; n++) {
    void Promise.resolve(shard.get(keys)).then((records) => {
      left--;
      if (records?.every((record, i) => record?.value.length === 300_000 && record.value[299_999] === i)) order.push(n);
    });
  }
  let leftBehindLookup = 0;
  const chunks = [new Uint8Array(32)];
  void Promise.resolve(shard.newChunks([{ key: regionKey(5, 0), link: 0, chunks, value: new Uint8Array(1) }])).then(() => {
    leftBehindLookup = left;
  });
  // A second tenant forces this one to wait for its time slices.
  while (left > 0) {
    other.run(() => undefined);
    await new Promise((resolve) => setImmediate(resolve));
  }
  expect(order).toEqual(Array.from({ length: 20 }, (_, n) => n));
  expect(leftBehindLookup).toBeGreaterThan(10);
  await engine.close();
  rmSync(directory, { recursive: true });
});

test("[NODE-11] a delete of many references is visible at once, and runs in slices, also across a restart", async () => {
  const directory = makeDirectory();
  let engine = new SqliteEngine(directory);
  let shard = await engine.open("t", "default");
  const chunk = (n: number) => {
    const id = new Uint8Array(32).fill(9);
    new DataView(id.buffer).setUint32(0, n);
    return id;
  };
  const REFS = 4_000;
  const chunks = Array.from({ length: REFS }, (_, n) => chunk(n));
  let id = 0;
  const commit = (parts: Partial<Delta>) =>
    shard.commit({ session: SESSION, delta: { ...putDelta(++id, inodeKey(5), new Uint8Array(1)), puts: [], ...parts } });
  const putOf = (key: Uint8Array, refs: Uint8Array[] = []) => ({ key, link: 0, chunks: refs, value: new Uint8Array(3) });
  for (const region of [0, 1, 7]) await commit({ puts: [putOf(regionKey(5, region), chunks)] });
  await commit({ puts: [putOf(inodeKey(5)), putOf(xattrKey(5, new Uint8Array(16))), putOf(regionKey(6, 0), [chunk(1)])] });

  // The background would otherwise finish the delete while the test waits for the disk.
  const { slice } = Drops.prototype;
  using heldSlices = spyOn(Drops.prototype, "slice").mockReturnValue(true).mockImplementationOnce(slice);

  // Delete one record, then the whole inode while that record's chunk references are only partly released.
  await commit({ deletes: [regionKey(5, 1)] });
  await until(() => heldSlices.mock.calls.length > 0);
  expect(await shard.get([regionKey(5, 1), regionKey(5, 0)])).toMatchObject([null, { link: 0 }]);
  await commit({ deletePrefixes: [inodePrefix(5)] });
  const nothingLeft = async () => {
    expect(await shard.get([inodeKey(5), regionKey(5, 0), regionKey(5, 7)])).toEqual([null, null, null]);
    expect((await shard.range(inodePrefix(5), inodePrefix(6), 100, 1_000)).records).toEqual([]);
    expect((await shard.usage()).inodes).toBe(0);
  };
  await nothingLeft();
  expect(await shard.holdsChunk(chunk(REFS - 1), 0)).toBeTrue();
  await engine.close();
  engine = new SqliteEngine(directory);
  shard = await engine.open("t", "default");
  await nothingLeft();
  // Checks see deleted records as absent. A rewritten record is distinct from the deleted one. A deleted inode cannot be rewritten.
  await expect(commit({ puts: [putOf(regionKey(5, 7), [chunk(2)])] })).rejects.toMatchObject({ code: "bad_request" });
  await commit({ puts: [putOf(regionKey(8, 7), chunks)] });
  await commit({ deletes: [regionKey(8, 7)] });
  const check = { kind: "absent", key: regionKey(8, 7) } as const;
  expect(await commit({ checks: [check], puts: [putOf(regionKey(8, 7), [chunk(2)])] })).toMatchObject({ ok: true });
  expect(await shard.get([regionKey(8, 7)])).toMatchObject([{ link: 0 }]);
  heldSlices.mockRestore();
  await until(async () => !(await shard.holdsChunk(chunk(REFS - 1), 0)), "the last reference to be released");
  const held = await Promise.all(chunks.map((one) => shard.holdsChunk(one, 0)));
  expect(held.flatMap((isHeld, n) => (isHeld ? [n] : []))).toEqual([1, 2]);
  const lines: string[] = [];
  for await (const line of shard.verify(() => {})) lines.push(line);
  expect(lines).toEqual([]);
  await engine.close();
  rmSync(directory, { recursive: true });
});
