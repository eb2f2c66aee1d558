import { afterEach, beforeEach, describe, expect, spyOn, test } from "bun:test";
import { createHash } from "node:crypto";
import { existsSync, linkSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { encodeSums } from "#client/crypto/block-protection.ts";
import { blockBytes, blockCount, type ChunkRef } from "#client/crypto/chunk-seal.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES, MIB } from "#common/protocol/limits.ts";
import { until } from "#test/support/deadline.ts";
import { BlockArena } from "../memory/block-arena.ts";
import { CacheDirectory } from "../pool/cache-directory.ts";
import { Pool, type PoolOwner } from "../pool/pool.ts";
import { newPoolKey } from "../pool/pool-key.ts";
import { DiskCache } from "./disk-cache.ts";
import { DiskError, DiskWriter } from "./disk-writer.ts";
import { NOTHING_YIELDED } from "./space-sharing.ts";
import type { StagedChunk } from "./staging-disk.ts";

const OWNER: PoolOwner = { tenant: "t", cluster: "c", mode: "organic", kind: "mount", mountpoint: null };

let isEncrypted: boolean;
let path: string;
let pool: Pool;
let arena: BlockArena;
let disk: DiskCache;
const warnings: string[] = [];
const log = { warn: (_: object, message: string) => void warnings.push(message) };
const askPool = async () => NOTHING_YIELDED;

async function setUp(form: string): Promise<void> {
  isEncrypted = form === "an encrypted";
  path = mkdtempSync(join(tmpdir(), "kiseki-disk-cache-"));
  warnings.length = 0;
  arena = new BlockArena(64 * MIB);
  await open(256 * MIB, "organic");
}

afterEach(async () => {
  await disk.close();
  await pool.close({ wipe: true });
  rmSync(path, { recursive: true });
});

async function open(maxBytes: number, mode: "organic" | "pinned"): Promise<void> {
  pool = await Pool.create(CacheDirectory.open(path), OWNER, { maxBytes });
  if (isEncrypted) pool.useKey(newPoolKey());
  disk = new DiskCache({ pool, mode, arena, askPool, log });
}

async function reopen(maxBytes: number, mode: "organic" | "pinned"): Promise<void> {
  await disk.close();
  await pool.close({ wipe: true });
  await open(maxBytes, mode);
}

async function adopt() {
  const key = pool.key?.slice();
  await disk.close();
  await pool.close({ wipe: false });
  pool = await Pool.adopt(CacheDirectory.open(path), pool.id, OWNER, { maxBytes: 256 * MIB });
  if (key !== undefined) pool.useKey(key);
  disk = new DiskCache({ pool, mode: "organic", arena, askPool, log });
  await disk.adopt();
}

/** A chunk whose bytes are derived from a number. A name serves as its id. */
function chunk(number: number, bytes: number): { ref: ChunkRef; data: Buffer } {
  const data = Buffer.alloc(bytes);
  for (let at = 0; at < bytes; at++) data[at] = (number * 31 + at * 7 + (at >>> 8)) & 0xff;
  return { ref: { id: new Uint8Array(createHash("sha256").update(`${number}`).digest()), epoch: 1, bytes }, data };
}

/** Puts a chunk's blocks into cells, which the caller must release. */
function filled({ ref, data }: { ref: ChunkRef; data: Buffer }, first: number, count: number): number[] {
  const cells = arena.tryTake(count) ?? [];
  cells.forEach((cell, i) => {
    const at = (first + i) * BLOCK_BYTES;
    arena.bytes(cell).set(data.subarray(at, at + blockBytes(ref.bytes, first + i)));
  });
  return cells;
}

async function insert(one: { ref: ChunkRef; data: Buffer }, first = 0, count = blockCount(one.ref.bytes)): Promise<void> {
  for (let at = first; at < first + count; at += 16) {
    const cells = filled(one, at, Math.min(16, first + count - at));
    disk.insert(one.ref, at, cells);
    arena.unpinAll(cells);
  }
  await idle();
}

async function idle(): Promise<void> {
  for (let quiet = 0, last = ""; quiet < 3;) {
    await Bun.sleep(3);
    const now = JSON.stringify(disk.stats());
    quiet = now === last && arena.availableCount === arena.cellCount ? quiet + 1 : 0;
    last = now;
  }
}

async function read({ ref }: { ref: ChunkRef }, first = 0, count = blockCount(ref.bytes)): Promise<Buffer | null> {
  const cells = arena.tryTake(count) ?? [];
  try {
    if (!(await disk.read(ref, first, cells))) return null;
    return Buffer.concat(cells.map((cell, i) => Buffer.from(arena.bytes(cell).subarray(0, blockBytes(ref.bytes, first + i)))));
  } finally {
    arena.unpinAll(cells);
  }
}

function fileOf({ ref }: { ref: ChunkRef }): string {
  return pool.chunkPath(Buffer.from(ref.id).toString("hex"));
}

/** Inserts whole chunks at one time, as the readers of small files do. */
async function insertTogether(chunks) {
  for (const one of chunks) {
    const cells = filled(one, 0, blockCount(one.ref.bytes));
    disk.insert(one.ref, 0, cells);
    arena.unpinAll(cells);
  }
  await idle();
}

function poolFiles() {
  const entries = readdirSync(pool.chunksPath, { recursive: true, withFileTypes: true });
  return entries.filter((entry) => entry.isFile()).map(({ parentPath, name }) => join(parentPath, name));
}

function pictures(count, first = 0) {
  return Array.from({ length: count }, (_, i) => chunk(first + i, 110_000));
}

async function expectCached(chunks) {
  for (const one of chunks) expect((await read(one))?.equals(one.data)).toBe(true);
}

async function discard(chunks) {
  for (const { ref } of chunks) {
    const { bytes } = disk.stats();
    disk.discard(ref);
    while (disk.stats().bytes === bytes) await Bun.sleep(1);
  }
}

function flipBit(file, at) {
  const bytes = readFileSync(file);
  bytes[at] ^= 1;
  writeFileSync(file, bytes);
}

describe.each(["a plaintext", "an encrypted"])("in %s pool", (form) => {
  beforeEach(() => setUp(form));

  test("chunks of any length are read back unchanged", async () => {
    const lengths = [1, 5, 4096, 40_000, BLOCK_BYTES, BLOCK_BYTES + 1, 5 * BLOCK_BYTES - 17, CHUNK_MAX_BYTES - 1, CHUNK_MAX_BYTES];
    const chunks = lengths.map((length, i) => chunk(i, length));
    for (const one of chunks) await insert(one);
    for (const one of chunks) {
      expect(disk.has(one.ref, 0, blockCount(one.ref.bytes))).toBe(true);
      expect((await read(one))?.equals(one.data)).toBe(true);
      const file = readFileSync(fileOf(one));
      expect(file.readUInt32LE(one.ref.bytes) === Bun.hash.crc32(Buffer.concat([one.ref.id, one.data]))).toBe(!isEncrypted);
      if (one.ref.bytes > 16) expect(file.includes(one.data.subarray(-16))).toBe(!isEncrypted);
    }
    expect(disk.stats()).toMatchObject({ entries: lengths.length, faults: {}, dropped: 0, refused: 0, outOfUse: null });
  });

  test("a burst beyond the insert queue is dropped, and pins no more memory", async () => {
    const chunks = Array.from({ length: 6 }, (_, number) => chunk(number, CHUNK_MAX_BYTES));
    for (const one of chunks) {
      const cells = filled(one, 0, 64);
      disk.insert(one.ref, 0, cells);
      arena.unpinAll(cells);
    }
    expect([disk.stats().queued, arena.pinnedCount]).toEqual([4 * 64, 4 * 64]);
    await idle();
    expect(disk.stats()).toMatchObject({ entries: 4, queued: 0, dropped: 2 * 64 });
    await expectCached(chunks.slice(0, 4));
  });

  test("single blocks are cached, and use only their own space", async () => {
    const one = chunk(1, CHUNK_MAX_BYTES);
    await insert(one, 60, 4);
    await insert(one, 3, 2);
    expect(disk.has(one.ref, 3, 2)).toBe(true);
    expect(disk.has(one.ref, 0, 64)).toBe(false);
    expect(await read(one, 0, 4)).toBeNull();
    expect((await read(one, 60, 4))?.equals(one.data.subarray(60 * BLOCK_BYTES))).toBe(true);
    expect(disk.stats().bytes).toBe(6 * BLOCK_BYTES + 4096);
    await insert(one);
    expect((await read(one))?.equals(one.data)).toBe(true);
    expect(disk.stats()).toMatchObject({ bytes: CHUNK_MAX_BYTES + 4096, insertions: 64, faults: {} });
  });

  test("eviction zeroes only plaintext before it unlinks, and the size limit holds", async () => {
    await reopen(16 * MIB, "organic");
    const chunks = Array.from({ length: 4 }, (_, i) => chunk(i, CHUNK_MAX_BYTES - 4096));
    const links: string[] = [];
    for (const [i, one] of chunks.entries()) {
      await insert(one);
      if (!existsSync(fileOf(one))) continue;
      links.push(join(path, `link${i}`));
      linkSync(fileOf(one), join(path, `link${i}`));
    }
    expect(disk.stats().entries).toBe(4);
    expect(await disk.freeSpace(5 * MIB)).toBe(true);
    expect(disk.stats()).toMatchObject({ entries: 2, evictions: 2, bytes: 8 * MIB });
    const zeroed = links.filter((link) => readFileSync(link).every((byte) => byte === 0));
    expect(zeroed.length).toBe(isEncrypted ? 0 : 2);
    expect(poolFiles().length).toBe(2);
  });

  test("pinned mode evicts nothing, and skips chunks that do not fit", async () => {
    await reopen(16 * MIB, "pinned");
    const chunks = Array.from({ length: 6 }, (_, i) => chunk(i, CHUNK_MAX_BYTES - 4096));
    for (const one of chunks) await insert(one);
    for (const one of chunks.slice(0, 4)) expect((await read(one))?.equals(one.data)).toBe(true);
    for (const one of chunks.slice(4)) expect(await read(one)).toBeNull();
    expect(disk.stats()).toMatchObject({ entries: 4, evictions: 0, pinnedBytes: 16 * MIB - 4 * 4096, dropped: 0, refused: 128 });
  });

  test("making space for staging fails without evicting pinned chunks", async () => {
    await reopen(16 * MIB, "pinned");
    const chunks = Array.from({ length: 2 }, (_, i) => chunk(i, CHUNK_MAX_BYTES - 4096));
    for (const one of chunks) await insert(one);
    expect(await disk.freeSpace(8 * MIB)).toBe(true);
    expect(await disk.freeSpace(9 * MIB)).toBe(false);
    for (const one of chunks) expect((await read(one))?.equals(one.data)).toBe(true);
    expect(disk.stats()).toMatchObject({ entries: 2, evictions: 0, pinnedBytes: 8 * MIB - 2 * 4096 });
  });

  test("staged chunks are read from their file, and a corrupt one is discarded", async () => {
    const chunks = [chunk(1, CHUNK_MAX_BYTES), chunk(2, 3 * BLOCK_BYTES), chunk(3, 1000)];
    const [first] = chunks as [(typeof chunks)[0]];
    const image = Buffer.concat(chunks.map(({ data }) => data));
    const file = join(pool.filesPath, "1-1");
    const staged = new Map<ChunkRef, StagedChunk>();
    let offset = 0;
    for (const { ref } of chunks) {
      const data = image.subarray(offset, offset + ref.bytes);
      const blocks = Array.from({ length: blockCount(ref.bytes) }, (_, i) => data.subarray(i * BLOCK_BYTES, (i + 1) * BLOCK_BYTES));
      const crcs = encodeSums(disk.protection.protect(ref.id, 0, blocks).sums);
      staged.set(ref, { path: file, offset, crcs, released: new AbortController().signal, discard: () => void staged.delete(ref) });
      offset += ref.bytes;
    }
    writeFileSync(file, image);
    await insert(first);
    disk.readStagedFrom({ bytes: image.length, find: (ref) => staged.get(ref) ?? null });
    disk.discard(first.ref);
    // The statistics do not show when a file is destroyed, so poll for it.
    await until(() => !existsSync(fileOf(first)));
    for (const one of chunks) expect((await read(one))?.equals(one.data)).toBe(true);
    expect((await read(first, 2, 1))?.equals(first.data.subarray(2 * BLOCK_BYTES, 3 * BLOCK_BYTES))).toBe(true);
    image[BLOCK_BYTES + 5] = 1 + (image[BLOCK_BYTES + 5] ?? 0);
    writeFileSync(file, image);
    expect(await read(first)).toBeNull();
    expect(disk.has(first.ref, 0, 1)).toBe(false);
    expect(disk.stats()).toMatchObject({ entries: 0, faults: { crc: 1 } });
  });

  test("adopting a pool keeps complete chunks, and discards corrupt or partial ones", async () => {
    const chunks = Array.from({ length: 5 }, (_, i) => chunk(i, CHUNK_MAX_BYTES - i * 30_000));
    for (const one of chunks.slice(0, 4)) await insert(one);
    await insert(chunks[4] as (typeof chunks)[0], 0, 8);
    truncateSync(fileOf(chunks[1] as (typeof chunks)[0]), 500);
    const corrupt = readFileSync(fileOf(chunks[2] as (typeof chunks)[0]));
    corrupt[10] = 1 + (corrupt[10] ?? 0);
    writeFileSync(fileOf(chunks[2] as (typeof chunks)[0]), corrupt);
    await adopt();
    expect(disk.stats().entries).toBe(2);
    for (const i of [0, 3])
      expect((await read(chunks[i] as (typeof chunks)[0]))?.equals((chunks[i] as (typeof chunks)[0]).data)).toBe(true);
    for (const i of [1, 2, 4]) expect(existsSync(fileOf(chunks[i] as (typeof chunks)[0]))).toBe(false);
    expect(warnings.length).toBe(1);
  });

  test("a wipe empties the cache, which then accepts new chunks", async () => {
    const one = chunk(1, CHUNK_MAX_BYTES);
    await insert(one);
    await disk.wipe();
    expect(await read(one)).toBeNull();
    expect(existsSync(fileOf(one))).toBe(false);
    expect(disk.stats()).toMatchObject({ entries: 0, bytes: 0 });
    await insert(one);
    await expectCached([one]);
    await adopt();
    await expectCached([one]);
  });

  test("close waits for running writes, and nothing is read or cached afterwards", async () => {
    const one = chunk(1, CHUNK_MAX_BYTES);
    const cells = filled(one, 0, 64);
    disk.insert(one.ref, 0, cells);
    await disk.close();
    arena.unpinAll(cells);
    expect(arena.availableCount).toBe(arena.cellCount);
    expect(await read(one)).toBeNull();
    disk.insert(one.ref, 0, cells);
    expect(arena.availableCount).toBe(arena.cellCount);
  });

  test("a pool is adopted whatever its chunks leave of their last sector, also with files that end at the trailer", async () => {
    const spares = [0, 1, 3, 4, 5, 7, 8, 9, 39, 40, 41, 43, 44, 2_000, 4_095];
    const chunks = [...spares, ...spares].map((spare, i) => chunk(i, BLOCK_BYTES + 8_192 - spare));
    for (const one of chunks) await insert(one);
    for (const one of chunks.slice(spares.length)) truncateSync(fileOf(one), one.ref.bytes + (isEncrypted ? 40 : 4));
    await adopt();
    for (const one of chunks) expect((await read(one))?.equals(one.data)).toBe(true);
    expect(warnings).toEqual([]);
  });

  test("small chunks that arrive together share a pack, whatever they leave of their last sector", async () => {
    const lengths = [1, 4_092, 4_093, 4_096, BLOCK_BYTES - 4, BLOCK_BYTES - 3, BLOCK_BYTES, BLOCK_BYTES + 1, 110_000, 8 * BLOCK_BYTES];
    const chunks = lengths.map((length, i) => chunk(i, length));
    await insertTogether(chunks);
    expect(poolFiles()).toEqual([expect.stringMatching(/\.pack$/)]);
    expect(disk.stats()).toMatchObject({ entries: lengths.length, bytes: statSync(poolFiles()[0]).size, dropped: 0, faults: {} });
    await expectCached(chunks);
    expect((await read(chunks[9], 3, 2))?.equals(chunks[9].data.subarray(3 * BLOCK_BYTES, 5 * BLOCK_BYTES))).toBe(true);
    await adopt();
    await expectCached(chunks);
    expect(warnings).toEqual([]);
  });

  test("a burst fills several packs, and stores equal chunks once", async () => {
    const tiny = Array.from({ length: 70 }, (_, i) => chunk(1_000 + i, 100));
    const chunks = [...tiny, ...pictures(3), ...pictures(40), chunk(2_000, 9 * BLOCK_BYTES), ...pictures(8, 36)];
    await insertTogether(chunks);
    await expectCached(chunks);
    const files = poolFiles();
    expect(files.length).toBeLessThan(10);
    expect(disk.stats()).toMatchObject({
      entries: 70 + 44 + 1,
      bytes: files.reduce((sum, file) => sum + statSync(file).size, 0),
      faults: {},
    });
  });

  test("a chunk that leaves a pack is zeroed and frees its space, and the last one deletes the pack", async () => {
    const chunks = pictures(6);
    await insertTogether(chunks);
    const [pack] = poolFiles();
    const link = join(path, "link");
    linkSync(pack, link);
    const stored = chunks.map((_, i) =>
      readFileSync(pack)
        .subarray(4_096 + i * 110_592)
        .subarray(0, 110_000),
    );
    expect(stored.map((bytes, i) => bytes.equals(chunks[i].data))).toEqual(chunks.map(() => !isEncrypted));
    await discard([chunks[0], chunks[3]]);
    const file = readFileSync(pack);
    expect(stored.map((bytes) => file.includes(bytes))).toEqual([false, true, true, false, true, true]);
    expect(file.subarray(4_096, 4_096 + 110_592).every((byte) => byte === 0)).toBe(true);
    expect(disk.stats().bytes).toBe(4_096 + 4 * 110_592);
    expect(statSync(pack).blocks * 512).toBeLessThan(5 * 110_592);

    const kept = [1, 2, 4, 5].map((i) => chunks[i]);
    await expectCached(kept);
    rmSync(link);
    await adopt();
    expect([disk.stats().entries, warnings]).toEqual([4, []]);
    await expectCached(kept);

    linkSync(pack, link);
    await discard(kept);
    expect([poolFiles(), disk.stats().bytes]).toEqual([[], 0]);
    expect(readFileSync(link).every((byte) => byte === 0)).toBe(!isEncrypted);
  });

  test("a full cache of packs evicts, and keeps its size limit", async () => {
    await reopen(16 * MIB, "organic");
    for (let round = 0; round < 4; round++) await insertTogether(pictures(30, 30 * round));
    expect(await disk.freeSpace(10 * MIB)).toBe(true);
    const cached = pictures(120).filter(({ ref }) => disk.has(ref, 0, 2));
    expect(cached.length).toBe(120 - Math.ceil((10 * MIB) / 110_592));
    await expectCached(cached);
    expect(disk.stats().bytes).toBe(cached.length * 110_592 + poolFiles().length * 4_096);
    expect(disk.stats().bytes).toBeLessThanOrEqual(6 * MIB);
  });

  test("on a filesystem that cannot punch holes, each chunk gets its own file", async () => {
    using writePack = spyOn(DiskWriter.prototype, "writePack");
    writePack.mockImplementation(() => Promise.reject(new DiskError("EOPNOTSUPP", "cannot punch a hole")));
    const chunks = pictures(6);
    await insertTogether(chunks);
    await insertTogether(chunks);
    await expectCached(chunks);
    expect(poolFiles().sort()).toEqual(chunks.map(fileOf).sort());
    expect(disk.stats()).toMatchObject({ bytes: 6 * 110_592, dropped: 12, faults: {} });
  });

  test("a corrupt pack counts as one fault, and its chunks can be cached again", async () => {
    const chunks = pictures(12);
    await insertTogether(chunks);
    const [pack] = poolFiles();
    writeFileSync(pack, Buffer.alloc(statSync(pack).size, 1));
    expect(await Promise.all(chunks.map((one) => read(one)))).toEqual(chunks.map(() => null));
    expect(disk.stats()).toMatchObject({ entries: 0, faults: { crc: 1 }, outOfUse: null });
    await insertTogether(chunks);
    await expectCached(chunks);
    expect(existsSync(pack)).toBe(false);
  });

  test.each([
    ["its header", (pack) => flipBit(pack, 40)],
    ["its last chunk", (pack) => flipBit(pack, 5 * 110_592)],
    ["its length", (pack) => truncateSync(pack, 3 * 110_592)],
  ])("adopting a pool discards a pack if %s is wrong", async (_, corrupt) => {
    await insertTogether(pictures(5));
    const [pack] = poolFiles();
    await insertTogether(pictures(5, 5));
    corrupt(pack);
    await adopt();
    expect([existsSync(pack), disk.stats().entries, disk.stats().bytes, warnings.length]).toEqual([false, 5, 4_096 + 5 * 110_592, 1]);
    await expectCached(pictures(5, 5));
  });

  test("a chunk that was cached in parts is adopted, but not under another chunk's name", async () => {
    const [one, other] = [chunk(1, 3 * BLOCK_BYTES), chunk(2, 3 * BLOCK_BYTES)];
    await insert(one, 1, 2);
    await insert(one, 0, 1);
    await until(() => statSync(fileOf(one)).size > one.ref.bytes);
    writeFileSync(fileOf(other), readFileSync(fileOf(one)));
    await adopt();
    await expectCached([one]);
    expect(await read(other)).toBeNull();
  });
});

test("each write of a chunk has its own ciphertext, also after an adoption, and a replayed one is a miss", async () => {
  await setUp("an encrypted");
  const one = chunk(1, 2 * BLOCK_BYTES);
  const written: Buffer[] = [];
  for (let round = 0; round < 3; round++) {
    if (round > 0) await discard([one]);
    if (round === 2) await adopt();
    await insert(one);
    written.push(readFileSync(fileOf(one)));
  }
  expect(new Set(written.map((file) => file.toString("hex", 0, 16))).size).toBe(3);
  writeFileSync(fileOf(one), written[0]);
  expect([await read(one), disk.stats().faults]).toEqual([null, { crc: 1 }]);
});

test("a chunk from before a wipe cannot be decrypted with the pool's new key", async () => {
  await setUp("an encrypted");
  const one = chunk(1, BLOCK_BYTES);
  await insert(one);
  const before = readFileSync(fileOf(one));
  await disk.wipe();
  writeFileSync(fileOf(one), before);
  await adopt();
  expect([await read(one), poolFiles()]).toEqual([null, []]);
});
