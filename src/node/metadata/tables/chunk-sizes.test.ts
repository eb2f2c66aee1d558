/** The sums of a shard, also after a crash and after an earlier release has written it. test/cluster/usage.test.ts runs the real one. */
import { Database } from "bun:sqlite";
import { afterEach, beforeEach, expect, test } from "bun:test";
import { cpSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { logViolationsTo, violationCount } from "#common/metrics/invariants.ts";
import { inodePrefix, regionKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import type { ChunkSize, ScrubPosition } from "../engine.ts";
import { commandRequest } from "../history/commands.ts";
import { consecutiveEntries, EntryWriter } from "../journal/journal-entry.ts";
import { SqliteShard } from "../sqlite/shard.ts";
import { makeDelta } from "../testing/deltas.ts";

const SESSION = new Uint8Array(16).fill(1);
const idOf = (n: number): Uint8Array => new Uint8Array(Bun.SHA256.hash(String(n)).buffer);
const sized = (n: number, bytes: number, isCounted = true): ChunkSize => ({ id: idOf(n), bytes, isCounted });
const many = (count: number): ChunkSize[] => Array.from({ length: count }, (_, n) => sized(n, 5_000));

let directory: string;
let shard: SqliteShard;
let deltaId = 0;
const fileIn = (name: string): string => join(directory, name, "shard.db");

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), "kiseki-sizes-"));
  mkdirSync(join(directory, "own"));
  shard = new SqliteShard(fileIn("own"));
});
afterEach(async () => {
  await shard.close();
  rmSync(directory, { recursive: true });
});

const putsOf = (ino: number, sizes: readonly ChunkSize[]) => [
  { key: regionKey(ino, 0), link: 0, chunks: sizes.map(({ id }) => id), value: new Uint8Array(8) },
];
const put = (ino: number, sizes: ChunkSize[]) =>
  shard.commit({ session: SESSION, delta: makeDelta(++deltaId, { puts: putsOf(ino, sizes) }), sizes });
const remove = (ino: number) => shard.commit({ session: SESSION, delta: makeDelta(++deltaId, { deletePrefixes: [inodePrefix(ino)] }) });
const sums = (chargedBytes: number, countedBytes: number, isSized = true) => ({ chargedBytes, countedBytes, isSized });

async function changeFile(sql: string, ...values: Uint8Array[]): Promise<void> {
  await shard.close();
  {
    using db = new Database(fileIn("own"));
    db.run(sql, values);
  }
  removeSums(fileIn("own"));
  shard = new SqliteShard(fileIn("own"));
}

async function untilFreed(): Promise<void> {
  while (shard.isBusy) await new Promise((resolve) => setImmediate(resolve));
}

test("[NODE-7, NODE-8] a namespace pays for a chunk while it is referenced, and the tenant until it is forgotten", async () => {
  await put(5, [sized(1, 10_000), sized(2, 100), sized(3, 20_000, false)]);
  await put(6, [sized(1, 10_000)]);
  expect(shard.chunkSums()).toEqual(sums(34_096, 10_100));
  await remove(5);
  expect(shard.chunkSums()).toEqual(sums(10_000, 10_100));
  await shard.forgetChunks([idOf(1), idOf(2)]);
  expect(shard.chunkSums()).toEqual(sums(10_000, 10_000));
  // The chunk was deleted, and stored again with another size.
  await put(7, [sized(3, 30_000)]);
  expect(shard.chunkSums()).toEqual(sums(40_000, 40_000));
});

test("[NODE-8] the sums follow large deletions and the history of snapshots", async () => {
  await put(5, many(3_000));
  await shard.commit(commandRequest({ create: "s", token: 1 }));
  await remove(5);
  await untilFreed();
  expect(shard.chunkSums().chargedBytes).toBe(15_000_000);
  expect((await shard.historyUsage()).chunks.values().reduce((sum, bytes) => sum + bytes)).toBe(15_000_000);
  await shard.commit(commandRequest({ delete: (await shard.snapshots())[0]?.id ?? 0 }));
  await untilFreed();
  expect(shard.chunkSums()).toEqual(sums(0, 15_000_000));
});

test("[NODE-7] sizes and corrections survive a crash", async () => {
  await put(5, [sized(1, 10_000), sized(2, 20_000, false)]);
  await shard.correctChunks([sized(1, 10_000, false), sized(2, 20_000)]);
  cpSync(join(directory, "own"), join(directory, "crashed"), { recursive: true });
  const crashed = new SqliteShard(fileIn("crashed"));
  expect(crashed.chunkSums()).toEqual(sums(30_000, 20_000));
  await crashed.close();
});

test("torn sizes cost an entry nothing else, and the ids of chunks cannot pose as an entry", () => {
  const mark = new Uint8Array(8).fill(9);
  const entry = { session: SESSION, delta: makeDelta(1), seq: 2, previousSeq: 1, syncedSeq: 0, timeMs: 3 };
  const corrections = [{ id: new Uint8Array(32).fill(9), bytes: 100, isCounted: true }];
  const writer = new EntryWriter(mark);
  writer.add(entry);
  const entryBytes = writer.bytes.length;
  writer.clear();
  writer.add({ ...entry, corrections });
  const whole = Buffer.from(writer.bytes);
  const read = (file: Buffer) => [...consecutiveEntries(file, mark)].map((found) => found.read().corrections);
  expect([read(whole), whole.indexOf(mark, 1)]).toEqual([[corrections], -1]);
  for (let at = entryBytes; at < whole.length; at++) {
    expect(read(whole.subarray(0, at))).toEqual([undefined]);
    expect(read(Buffer.from(whole.with(at, (whole[at] ?? 0) ^ 1)))).toEqual([undefined]);
  }
});

test("[NODE-8] a reference that an earlier release adds makes the sums unknown, until its chunk has a size", async () => {
  const addRef = "INSERT INTO chunk_refs(id, refs, since) VALUES(?, 1, 0) ON CONFLICT(id) DO UPDATE SET refs = refs + 1";
  await put(5, [sized(1, 10_000)]);
  await put(6, [sized(2, 20_000)]);
  await remove(6);
  await changeFile(addRef, idOf(1));
  expect(shard.chunkSums()).toEqual(sums(10_000, 30_000));
  for (const n of [2, 3]) {
    await changeFile(addRef, idOf(n));
    expect([shard.chunkSums().isSized, await shard.searchUnsized()]).toEqual([false, [idOf(n)]]);
    await shard.correctChunks([sized(n, 50_000)]);
  }
  expect(shard.chunkSums()).toEqual(sums(110_000, 110_000));
});

test("[CHECK-2] verify reports a wrong sum, and the scrub corrects it", async () => {
  // More rows in one part than a step reads.
  const chunks = many(3_000).map((size) => ({ ...size, id: size.id.with(0, 7) }));
  await put(5, [...chunks, sized(-1, 5_000)]);
  const problems = () => Array.fromAsync(shard.verify(() => undefined));
  expect(await problems()).toEqual([]);
  await changeFile("UPDATE chunk_sums SET counted = counted + 1");
  expect(await problems()).toHaveLength(2);
  logViolationsTo(() => undefined);
  let at: ScrubPosition | null = null;
  do at = (await shard.scrub(at)).next;
  while (at !== null);
  expect([violationCount(), await problems(), shard.chunkSums()]).toEqual([2, [], sums(15_005_000, 15_005_000)]);
  logViolationsTo(() => undefined);
});
