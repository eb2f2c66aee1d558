import { expect, test } from "bun:test";
import { BlockArena } from "#client/cache/memory/block-arena.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES, MIB } from "#common/protocol/limits.ts";
import { FileContent } from "../inodes/file-content.ts";
import { REGION_BYTES } from "../posix/offsets.ts";
import { AccessPattern } from "../read/access-pattern.ts";
import { BlockFetcher } from "../read/fetch.ts";
import { chunkSource } from "../records/composition.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { prefetchingReader } from "./prefetcher.ts";

const REGIONS = 8;
const WINDOW_MIB = 16;
const NAMESPACE = { shard: { queue: { retrier: () => null } } };

function largeFile() {
  const content = new FileContent({ bytes: 0 });
  for (let region = 0; region < REGIONS; region++) {
    const map = new ExtentMap();
    for (let at = 0; at < REGION_BYTES; at += CHUNK_MAX_BYTES)
      map.set(at, at + CHUNK_MAX_BYTES, chunkSource({ id: Buffer.from(`${region} ${at}`.padEnd(32)), bytes: CHUNK_MAX_BYTES }), 0);
    content.adoptStored(region, { map });
  }
  const inode = { content, size: REGIONS * REGION_BYTES };
  const fetcher = new BlockFetcher(new BlockArena(3 * WINDOW_MIB * MIB), { get: async () => {} }, { caches: true });
  const { reader } = prefetchingReader(fetcher);
  /** Reads MiB by MiB, each through another handle. Returns the number of reads that had to wait. */
  const read = async (fromMib: number, count: number) => {
    let waits = 0;
    for (let at = fromMib; at < fromMib + count; at++) {
      const result = reader.read(NAMESPACE, inode, new AccessPattern(false), at * MIB, MIB);
      if (result instanceof Promise) waits++;
      (await result).release();
      await new Promise(setImmediate);
    }
    return waits;
  };
  return { read, fetchedMib: () => (fetcher.reads.misses * BLOCK_BYTES) / MIB };
}

test("a stream waits once, and stays one window ahead", async () => {
  const { read, fetchedMib } = largeFile();
  expect([await read(0, 100), fetchedMib()]).toEqual([1, 100 + WINDOW_MIB]);
});

test("a window skips the bytes that the kernel has", async () => {
  const { read, fetchedMib } = largeFile();
  await read(20, 80);
  await read(0, 20);
  expect(fetchedMib()).toBe(100 + WINDOW_MIB);
});

test("a reader that returns to an evicted window waits only once", async () => {
  const { read } = largeFile();
  for (const start of [0, 100, 200, 300, 400]) await read(start, 8);
  expect(await read(8, WINDOW_MIB)).toBe(1);
});
