// @needs root, fincore
/** The node's disk cache in front of an object store: which reads reach the store, and that every read returns the store's bytes. */
import { afterAll, expect, spyOn, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { BLOCK_BYTES, CHUNK_HEADER_BYTES, MIB, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { takeBuffer } from "#common/transport/buffer-pool.ts";
import { ObjectChunkStore } from "../objects/object-chunk-store.ts";
import { UNKNOWN_SPACE } from "../objects/object-place.ts";
import { chunkStoreConformance } from "../testing/conformance.ts";
import { MemoryObjects } from "../testing/memory-objects.ts";
import { CachedObjects } from "./cached-objects.ts";
import { NodeCache } from "./chunk-cache.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-chunk-cache-"));
afterAll(() => rmSync(directory, { recursive: true, force: true }));
let directories = 0;
const newDirectory = () => join(directory, `${directories++}`);

function storeOn(objects: MemoryObjects, cache: NodeCache): ObjectChunkStore {
  return new ObjectChunkStore(new CachedObjects(objects, cache, "acme"), { promised: { bytes: 0 }, space: () => UNKNOWN_SPACE }, objects);
}

chunkStoreConformance("behind a disk cache", () => {
  const objects = new MemoryObjects();
  const cache = NodeCache.open([newDirectory()], 100 * MIB);
  return { open: async () => storeOn(objects, await cache), destroy: () => void cache.then((opened) => opened.close()) };
});

const chunkId = (n: number) => new Uint8Array(32).fill(n);
const content = (n: number, length = MIB) => new Uint8Array(length).map((_, i) => (i * 7 + (i >> 12) + n) & 0xff);
const files = (path: string) =>
  readdirSync(path).includes("acme") ? readdirSync(join(path, "acme")).filter((name) => !name.includes(".")) : [];

/** Waits until exactly these chunks are in the cache's directory. */
async function untilCached(path: string, wanted: number[]): Promise<void> {
  const isRight = (names: string[]) => names.sort().join() === wanted.map((n) => chunkId(n).toHex()).join();
  for (const deadline = performance.now() + 30_000; !isRight(files(path)); await Bun.sleep(5)) {
    if (performance.now() > deadline) throw new Error(`in the cache after 30 s: ${files(path).join(" ") || "nothing"}`);
  }
}

async function expectWhole(store: ObjectChunkStore, n: number): Promise<void> {
  const { bytes, release } = await store.get(chunkId(n), 0, SEALED_CHUNK_MAX_BYTES);
  expect(Buffer.compare(bytes, content(n))).toBe(0);
  release?.();
}

test("a chunk is fetched once for repeated and concurrent reads, also across a restart", async () => {
  const path = newDirectory();
  const objects = new MemoryObjects();
  const cache = await NodeCache.open([path], 100 * MIB);
  const store = storeOn(objects, cache);
  await store.put(chunkId(1), content(1));
  await Promise.all(Array.from({ length: 8 }, () => expectWhole(store, 1)));
  expect(objects.gets).toBe(1);
  await untilCached(path, [1]);
  cache.close();

  const again = await NodeCache.open([path], 100 * MIB);
  const restarted = storeOn(objects, again);
  await expectWhole(restarted, 1);
  const { bytes, totalBytes } = await restarted.get(chunkId(1), 70_000, 100_000);
  expect([Buffer.compare(bytes, content(1).subarray(70_000, 170_000)), totalBytes]).toEqual([0, MIB]);
  expect(objects.gets).toBe(1);
  await restarted.delete(chunkId(1), () => false);
  await untilCached(path, []);
  again.close();
});

const BLOCK = [CHUNK_HEADER_BYTES, BLOCK_BYTES, false];
const LATER_BLOCK = [70_000, 30_000, false];
const STREAM = [500_000, BLOCK_BYTES, true];
const eightOf = (read) => new Array(8).fill(read);
/** Every second block, one after the other. */
const samples = (count: number) => Array.from({ length: count }, (_, i) => [[(2 * i + 1) * 60_000, BLOCK_BYTES, false]]);
const quarters = [0, 1, 2, 3].map((i) => [[CHUNK_HEADER_BYTES + i * MIB, MIB, false]]);

test.each([
  ["a small chunk is cached at its first read", 110_000, [[BLOCK]], [65_576, 44_432], true],
  ["the readers of a stream share one fetch", MIB, [[STREAM, BLOCK, LATER_BLOCK]], [MIB + 8], true],
  ["readers of one range of a large chunk share one fetch", MIB, [eightOf(LATER_BLOCK)], [30_008], false],
  ["sequential readers fetch each byte once", MIB, [eightOf(BLOCK), eightOf(STREAM)], [65_576, 983_008], true],
  ["samples stay ranges below half of a chunk", MIB, samples(7), new Array(7).fill(65_544), false],
  ["samples of half of a chunk cache it", MIB, samples(8), [...eightOf(65_544), MIB + 8], true],
  ["three page faults stay ranges", 4 * MIB, quarters.slice(0, 3), [MIB + 40, MIB + 8, MIB + 8], false],
  ["ranges that add up to a chunk cache it without another request", 4 * MIB, quarters, [MIB + 40, MIB + 8, MIB + 8, MIB - 24], true],
])("%s", async (_, bytes, rounds, fetchedBytes, isCached) => {
  const [path, objects, body] = [newDirectory(), new MemoryObjects(), content(1, bytes)];
  const cache = await NodeCache.open([path], 100 * MIB);
  const store = storeOn(objects, cache);
  await store.put(chunkId(1), body);
  const gets = spyOn(objects, "get");
  const read = async ([offset, length, isStream]) =>
    expect(
      Buffer.compare((await store.get(chunkId(1), offset, length, undefined, isStream)).bytes, body.subarray(offset, offset + length)),
    ).toBe(0);
  for (const reads of rounds) await Promise.all(reads.map(read));
  await untilCached(path, isCached ? [1] : []);
  if (isCached) await read([0, bytes]);
  expect(await Promise.all(gets.mock.results.map(async ({ value }) => (await value).bytes.length))).toEqual(fetchedBytes);
  cache.close();
});

test("a start of a chunk that was corrupted in transit is not cached, and the next read fetches it again", async () => {
  const [objects, cache] = [new MemoryObjects(), await NodeCache.open([newDirectory()], 100 * MIB)];
  const store = storeOn(objects, cache);
  await store.put(chunkId(1), content(1));
  spyOn(objects, "get").mockResolvedValueOnce({ bytes: new Uint8Array(262_248), totalBytes: MIB + 8 });
  await store.get(chunkId(1), 0, BLOCK_BYTES, undefined, false);
  await expectWhole(store, 1);
  cache.close();
});

test("samples of a dataset that exceeds the cache stay ranges, however many they are", async () => {
  const [objects, cache] = [new MemoryObjects(), await NodeCache.open([newDirectory()], 2.5 * MIB)];
  const store = storeOn(objects, cache);
  for (const n of [1, 2, 3, 4]) await store.put(chunkId(n), content(n));
  const gets = spyOn(objects, "get");
  for (let i = 0; i < 100; i++) await store.get(chunkId(1 + (i % 4)), 70_000, BLOCK_BYTES, undefined, false);
  expect(gets.mock.calls.map(([, , length]) => length)).toEqual(new Array(100).fill(65_544));
  cache.close();
});

test("a burst of chunks is cached, though the disk takes them a few at a time", async () => {
  const path = newDirectory();
  const cache = await NodeCache.open([path], 100 * MIB);
  await Promise.all(Array.from({ length: 64 }, (_, n) => cache.keep(`acme/${n}`, content(n, 1_000))));
  expect(files(path)).toHaveLength(64);
  cache.close();
});

test("a modified, truncated or deleted cache file is fetched again", async () => {
  const path = newDirectory();
  const objects = new MemoryObjects();
  const harms: ((file: string) => void)[] = [
    (file) => {
      const bytes = readFileSync(file);
      bytes.writeUInt8((bytes[500_000] ?? 0) ^ 1, 500_000);
      writeFileSync(file, bytes);
    },
    (file) => truncateSync(file, 600_000),
    (file) => rmSync(file),
  ];
  for (const harm of harms) {
    const cache = await NodeCache.open([path], 100 * MIB);
    const store = storeOn(objects, cache);
    await store.put(chunkId(1), content(1));
    await expectWhole(store, 1);
    await untilCached(path, [1]);
    cache.close();
    harm(join(path, "acme", chunkId(1).toHex()));
    const after = await NodeCache.open([path], 100 * MIB);
    const before = objects.gets;
    await expectWhole(storeOn(objects, after), 1);
    expect(objects.gets).toBe(before + 1);
    await untilCached(path, [1]);
    after.close();
  }
});

test("the least recently used chunk is evicted first", async () => {
  const path = newDirectory();
  const objects = new MemoryObjects();
  const cache = await NodeCache.open([path], 3.5 * MIB);
  const store = storeOn(objects, cache);
  for (const n of [1, 2, 3, 4]) await store.put(chunkId(n), content(n));
  for (const n of [1, 2, 3]) {
    await expectWhole(store, n);
    await untilCached(path, [1, 2, 3].slice(0, n));
  }
  await expectWhole(store, 1);
  await expectWhole(store, 4);
  await untilCached(path, [1, 3, 4]);
  cache.close();
});

test("an object that is corrupt in the store is neither cached nor returned whole, and a new put repairs it", async () => {
  const path = newDirectory();
  const objects = new MemoryObjects();
  const cache = await NodeCache.open([path], 100 * MIB);
  const store = storeOn(objects, cache);
  await store.put(chunkId(1), content(1));
  objects.objects.get(chunkId(1).toHex())?.bytes.fill(0, 1_000, 2_000);
  expect(await store.verify(chunkId(1))).toContain("checksum");
  expect(files(path)).toEqual([]);
  expect(await store.put(chunkId(1), content(1))).toEqual({ existed: false });
  await expectWhole(store, 1);
  cache.close();
});

test("verify reads the store, and leaves the cache unchanged", async () => {
  const path = newDirectory();
  const objects = new MemoryObjects();
  const cache = await NodeCache.open([path], 100 * MIB);
  const store = storeOn(objects, cache);
  for (const n of [1, 2]) await store.put(chunkId(n), content(n));
  await expectWhole(store, 1);
  await untilCached(path, [1]);
  objects.objects.delete(chunkId(1).toHex());
  expect(await store.verify(chunkId(1))).toBe(`no chunk ${chunkId(1).toHex()}`);
  expect(await store.verify(chunkId(2))).toBeNull();
  await expectWhole(store, 1);
  expect(files(path)).toEqual([chunkId(1).toHex()]);
  cache.close();
});

const small = newDirectory();
const isMounted =
  process.getuid?.() === 0 &&
  Bun.spawnSync(["sh", "-c", `mkdir ${small} && mount -t tmpfs -o size=8m none ${small}`], { stderr: "ignore" }).success;
test.skipIf(!isMounted)("a full disk only shrinks the cache", async () => {
  try {
    const objects = new MemoryObjects();
    const path = join(small, "cache");
    const cache = await NodeCache.open([path], 100 * MIB);
    const store = storeOn(objects, cache);
    // Read sequentially: a chunk is not cached while pending disk writes use up the buffer space.
    const keeps = spyOn(cache, "keep");
    const readAll = async () => {
      for (let n = 1; n <= 12; n++) {
        await expectWhole(store, n);
        await Promise.all(keeps.mock.results.map(({ value }) => value));
      }
    };
    for (let n = 1; n <= 12; n++) await store.put(chunkId(n), content(n));
    await readAll();
    // A tenth of 8 MiB stays free.
    await untilCached(path, [6, 7, 8, 9, 10, 11, 12]);
    // Another application uses disk space.
    writeFileSync(join(small, "other"), new Uint8Array(MIB / 2));
    await readAll();
    await untilCached(path, [7, 8, 9, 10, 11, 12]);
    cache.close();
  } finally {
    Bun.spawnSync(["umount", "-l", small]);
  }
});

test("a chunk read in parts is fetched once, even before it reaches the disk", async () => {
  const path = newDirectory();
  const objects = new MemoryObjects();
  const cache = await NodeCache.open([path], 100 * MIB);
  const store = storeOn(objects, cache);
  const whole = content(1, 4 * MIB);
  await store.put(chunkId(1), whole);
  for (let at = 0; at < whole.length; at += MIB) {
    const { bytes, release } = await store.get(chunkId(1), at, MIB);
    expect(Buffer.compare(bytes, whole.subarray(at, at + MIB))).toBe(0);
    release?.();
  }
  expect(objects.gets).toBe(1);
  await untilCached(path, [1]);
  cache.close();
});

test.each([0, 1])("a large object is cached intact from memory that is %d bytes off O_DIRECT's alignment", async (off) => {
  const cache = await NodeCache.open([newDirectory()], 100 * MIB);
  const object = takeBuffer(2 * MIB + 100).subarray(off);
  object.set(content(1, object.length));
  await cache.keep("acme/large", object);
  expect(Buffer.compare((await cache.get("acme/large", 0, object.length))?.bytes ?? Buffer.alloc(0), object)).toBe(0);
  cache.close();
});

test("a cached chunk's first read bypasses the page cache, and further readers get it from there", async () => {
  const path = newDirectory();
  const cache = await NodeCache.open([path], 100 * MIB);
  const [key, object] = [`acme/${chunkId(1).toHex()}`, takeBuffer(2 * MIB + 100)];
  object.set(content(1, object.length));
  await cache.keep(key, object);
  const cachedMib = () => Math.round(Number(Bun.spawnSync(["fincore", "-nbo", "RES", join(path, key)]).stdout.toString()) / MIB);
  const seen = [cachedMib()];
  for (let i = 0; i < 2; i++) {
    const part = await cache.get(key, CHUNK_HEADER_BYTES, object.length);
    expect(Buffer.compare(part.bytes, object.subarray(CHUNK_HEADER_BYTES))).toBe(0);
    seen.push(cachedMib());
  }
  expect(seen).toEqual([0, 0, 2]);
  cache.close();
});
