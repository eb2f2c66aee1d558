import { afterEach, beforeEach, expect, spyOn, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { SqliteShard } from "#node/metadata/sqlite/shard.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { ChunkIndex } from "./chunk-index.ts";

const SESSION = new Uint8Array(16).fill(1);
const idOf = (n) => new Uint8Array(Uint32Array.of(n, 0, 0, 0, 0, 0, 0, 1).buffer);
const idsFrom = (first, length) => Array.from({ length }, (_, i) => idOf(first + i));
const below = (count) => Math.floor(Math.random() * count);

let directory: string;
let engine: SqliteEngine;
let index: ChunkIndex;
let shards = [];
let deltas = 0;
const budget = { entriesLeft: 0 };

beforeEach(async () => {
  directory = mkdtempSync(join(tmpdir(), "kiseki-index-"));
  engine = new SqliteEngine(directory, { openShardsMax: 3 });
  budget.entriesLeft = 100_000;
  index = new ChunkIndex(() => null, budget);
  shards = await Promise.all([0, 1, 2, 3].map((i) => engine.open("t", `n${i}`)));
  for (const shard of shards) index.add(shard);
});
afterEach(async () => {
  index.close();
  await engine.close();
  rmSync(directory, { recursive: true });
});

function put(shard, ino, chunks) {
  const puts = [{ key: regionKey(ino, 0), link: 0, chunks, value: new Uint8Array(1) }];
  return shard.commit({ session: SESSION, delta: makeDelta(++deltas, { puts }) });
}

const named = async (n) => (await Array.fromAsync(index.locate([idOf(n)]), ({ shard }) => shards.indexOf(shard))).sort();

test("a lookup names every shard with the chunk, during commits, scans, refreshes and closes", async () => {
  // These make each scan take several steps.
  for (const [i, shard] of shards.entries()) await put(shard, 2, idsFrom(10_000 * (i + 1), 1_200));
  let isRunning = true;
  const refreshing = (async () => {
    while (isRunning) await Promise.all([index.refresh(), Bun.sleep(below(20))]);
  })();
  const records = new Map();
  for (let round = 0; round < 150; round++) {
    const [i, ino, n] = [below(4), 3 + below(5), below(256)];
    await put(shards[i], ino, [idOf(n)]);
    records.set(`${i} ${ino}`, [i, n]);
    const other = shards[below(4)];
    if (below(3) === 0) await other.forgetChunks(await other.looseChunks(-1, 100));
    if (below(10) === 0) {
      index.remove(other);
      index.add(other);
    }
    for (const [owner, chunk] of records.values()) expect(await named(chunk)).toContain(owner);
  }
  isRunning = false;
  await refreshing;
  for (const shard of shards) await shard.forgetChunks(await shard.looseChunks(-1, 1_000));
  await index.refresh();
  const owners = (n) => new Set(records.values().flatMap(([i, chunk]) => (chunk === n ? [i] : [])));
  for (let n = 0; n < 256; n++) expect(new Set(await named(n))).toEqual(owners(n));
});

test("every lookup names a shard that cannot be scanned", async () => {
  writeFileSync(engine.fileOf("t", "n2"), new Uint8Array(8_192).fill(7));
  await index.refresh();
  expect(await named(1)).toEqual([2]);
});

test("every lookup names a shard for which the memory has run out", async () => {
  await index.refresh();
  budget.entriesLeft = 10;
  await put(shards[0], 2, idsFrom(0, 10));
  await put(shards[1], 2, idsFrom(10, 10));
  expect([await named(5), await named(15), await named(25)]).toEqual([[0, 1], [1], [1]]);
  index.remove(shards[0]);
  await index.refresh();
  expect([await named(5), await named(15)]).toEqual([[], [1]]);
});

test("a shard that opens with deltas of another writer is scanned again", async () => {
  await index.refresh();
  await shards[1].evict();
  const other = new SqliteShard(engine.fileOf("t", "n1"));
  await put(other, 2, [idOf(5)]);
  await other.close();
  await shards[1].state();
  expect(await named(5)).toEqual([1]);
});

test("the chunks of a failed commit count as present until a refresh", async () => {
  await index.refresh();
  using _commit = spyOn(SqliteShard.prototype, "commit").mockImplementation(() => Promise.reject(new Error("disk")));
  await expect(put(shards[1], 2, [idOf(5)])).rejects.toThrow("disk");
  expect(await named(5)).toEqual([1]);
  await index.refresh();
  expect(await named(5)).toEqual([]);
});
