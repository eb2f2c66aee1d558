import { expect, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { CHUNK_MAX_BYTES, KIB, MIB } from "#common/protocol/limits.ts";
import { FileContent } from "../inodes/file-content.ts";
import { InodeTable } from "../inodes/inode-table.ts";
import { REGION_BYTES } from "../posix/offsets.ts";
import { chunkSource } from "../records/composition.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { AccessPattern } from "./access-pattern.ts";
import { BlockFetcher } from "./fetch.ts";
import { FileReader } from "./reader.ts";
import { SmallFiles } from "./small-files.ts";

const FILE_BYTES = 10 * MIB * MIB;
const REGIONS = FILE_BYTES / REGION_BYTES;

test("random reads over 10 TiB keep 32 MiB of extent maps, and lose only the oldest eighth at a time", async () => {
  const map = new ExtentMap();
  for (let at = 0; at < REGION_BYTES; at += CHUNK_MAX_BYTES)
    map.set(at, at + CHUNK_MAX_BYTES, chunkSource({ id: new Uint8Array(32).fill(at / MIB), epoch: 1, bytes: CHUNK_MAX_BYTES }), 0);
  const table = new InodeTable("default", 1, {}, () => {});
  const { contents } = table.memory;
  const stored = { size: FILE_BYTES, generation: 1, regionGenerations: [] };
  const content = new FileContent(contents);
  const inode = { number: 2, size: FILE_BYTES, stored, content, hasContent: true, isPinned: true, regionPlace: null };
  table.add(inode);
  const shard = { queue: { retrier: () => null }, regions: async () => [{ map, generation: 1 }] };
  const namespace = { shard, trimContents: () => table.trimContents() };
  const fetcher = new BlockFetcher(new BlockArena(ARENA_MIN_BYTES), { get: async () => {} }, { caches: true });
  const reader = new FileReader(fetcher, new SmallFiles(fetcher), { onRead() {} });

  const regions = Array.from({ length: 12_000 }, (_, i) => REGIONS - 1 - ((i * 7_919) % (REGIONS / 2)));
  for (const [i, region] of regions.entries()) {
    (await reader.read(namespace, inode, new AccessPattern(false), region * REGION_BYTES, 16 * KIB)).release();
    if (i > regions.length / 2) expect(contents.bytes / MIB).toBeWithin(27.9, 32.1);
  }
  const known = regions.filter((region) => content.isRegionKnown(region));
  expect(known).toEqual(regions.slice(-known.length));
});
