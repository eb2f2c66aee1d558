import { expect, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { BLOCK_BYTES, CHUNK_MAX_BYTES, KIB, MIB } from "#common/protocol/limits.ts";
import { FileContent } from "../inodes/file-content.ts";
import { InodeBudget } from "../inodes/inode-budget.ts";
import { InodeTable } from "../inodes/inode-table.ts";
import { KernelFile } from "../inodes/kernel-file.ts";
import { REGION_BYTES } from "../posix/offsets.ts";
import { chunkSource } from "../records/composition.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { AccessPattern } from "./access-pattern.ts";
import { BlockFetcher } from "./fetch.ts";
import { FileReader } from "./reader.ts";
import { loadRegionList } from "./regions.ts";
import { SmallFiles } from "./small-files.ts";

const FILE_BYTES = 10 * MIB * MIB;
const REGIONS = FILE_BYTES / REGION_BYTES;

const map = new ExtentMap();
for (let at = 0; at < REGION_BYTES; at += CHUNK_MAX_BYTES)
  map.set(at, at + CHUNK_MAX_BYTES, chunkSource({ id: new Uint8Array(32).fill(at / MIB), epoch: 1, bytes: CHUNK_MAX_BYTES }), 0);

/** A mount's reader with one open file. `onRequest` runs during each request for regions or blocks. */
function openFile(onRequest = () => {}) {
  const table = new InodeTable("default", new InodeBudget(), {}, () => {});
  const { contents } = table.memory;
  const stored = { size: FILE_BYTES, generation: 1, regionGenerations: Array(100).fill(1) };
  const addFile = (number: number, state = {}) => {
    const file = { number, size: FILE_BYTES, stored, hasContent: true, isPinned: true, regionPlace: null, evictXattrs() {}, ...state };
    Object.assign(file, { content: new FileContent(contents, file), knownInKernel: new KernelFile(file) });
    table.add(file);
    return file;
  };
  const inode = addFile(2);
  const regions = async (_inode, wanted: number[]) => {
    onRequest();
    return wanted.map(() => ({ map, generation: 1 }));
  };
  const namespace = { shard: { queue: { retrier: () => null }, regions }, trimContents: () => table.trimContents() };
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const fetcher = new BlockFetcher(arena, { get: async () => onRequest() }, { caches: true });
  const reader = new FileReader(fetcher, new SmallFiles(fetcher), { onRead() {} });
  const read = async (offset: number, bytes: number): Promise<number> => {
    const { pieces, release } = await reader.read(namespace, inode, new AccessPattern(false), offset, bytes);
    release();
    return pieces.reduce((sum, { length }) => sum + length, 0);
  };
  return { addFile, arena, contents, content: inode.content, inode, namespace, read };
}

test("random reads over 10 TiB keep 32 MiB of extent maps, and lose only the oldest eighth at a time", async () => {
  const { contents, content, read } = openFile();
  const regions = Array.from({ length: 12_000 }, (_, i) => REGIONS - 1 - ((i * 7_919) % (REGIONS / 2)));
  for (const [i, region] of regions.entries()) {
    await read(region * REGION_BYTES, 16 * KIB);
    if (i > regions.length / 2) expect(contents.bytes / MIB).toBeWithin(27.9, 32.1);
  }
  const known = regions.filter((region) => content.isRegionKnown(region));
  expect(known).toEqual(regions.slice(-known.length));
});

test.each([
  ["are evicted while the node has them", { isOrphan: true }, false],
  ["stay once the node has freed them", { isOrphan: true, isGone: true }, true],
])("the maps of an open, deleted file %s, and leave space for those of other files", async (_name, state, isCached) => {
  const { addFile, content, read } = openFile();
  const scratch = addFile(3, state).content;
  for (let region = 0; region < 8_000; region++) scratch.adoptStored(region, { map });
  const regions = Array.from({ length: 100 }, (_, region) => region);
  for (const region of regions) await read(region * REGION_BYTES, KIB);
  expect(regions.filter((region) => !content.isRegionKnown(region))).toEqual([]);
  expect(scratch.isRegionKnown(0)).toBe(isCached);
});

test.each([false, true])("an eviction during each request makes no call repeat one; mappable: %p", async (isMappable) => {
  let requests = 0;
  const { content, inode, namespace, read } = openFile(() => {
    if (++requests > 20) throw new Error("the requests do not end");
    content.adoptStored(100, { map });
    content.evictStored(1);
  });
  inode.isMappable = isMappable;
  if (isMappable) inode.knownInKernel.addHandle("mappable");
  expect([await read(REGION_BYTES - KIB, 2 * KIB), requests]).toEqual([2 * KIB, 3]);
  await loadRegionList(namespace, inode, [2, 3, 4, 5, 6, 7]);
  expect([requests, content.isRegionKnown(0), content.isRegionKnown(2)]).toEqual([5, false, true]);
});

test("a read succeeds although each of its fetches evicts another of its blocks", async () => {
  let evictNext = () => {};
  const { arena, read } = openFile(() => evictNext());
  await read(BLOCK_BYTES, MIB - BLOCK_BYTES);
  const cells = Array.from(arena.cellsOf(map.extents[0].source.key)).filter((cell) => cell >= 0);
  expect(cells).toHaveLength(15);
  evictNext = () => {
    for (const cell of cells.splice(0, 1)) {
      arena.pin(cell);
      arena.forget(cell);
      arena.unpin(cell);
    }
  };
  expect([await read(0, MIB), cells]).toEqual([MIB, []]);
});
