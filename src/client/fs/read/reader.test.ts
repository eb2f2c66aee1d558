import { expect, test } from "bun:test";
import { ARENA_MIN_BYTES, BlockArena } from "#client/cache/memory/block-arena.ts";
import { FileContent } from "../inodes/file-content.ts";
import { AccessPattern } from "./access-pattern.ts";
import { BlockFetcher } from "./fetch.ts";
import { DISPLACED, FileReader } from "./reader.ts";
import { SmallFiles } from "./small-files.ts";

const LINE = Buffer.from("mine\n");

/** Reads a file that was empty when this mount appended LINE, and has `storedSize` bytes on the node now. */
function readAfterAppend(storedSize: number) {
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const content = new FileContent({ bytes: 0 });
  content.allRegionsKnown = true;
  content.noteAppend(0);
  content.write(0, LINE, arena.tryTake(1), arena);
  const fetcher = new BlockFetcher(arena, null, { caches: true });
  const inode = { content, stored: { size: storedSize }, size: Math.max(storedSize, LINE.length) };
  return new FileReader(fetcher, new SmallFiles(fetcher), { onRead() {} }).read(null, inode, new AccessPattern(false), 0, 100);
}

test("a buffered append is read while it is at the end of the file", () => {
  expect(Buffer.concat(readAfterAppend(0).pieces)).toEqual(LINE);
});

test("[WRITE-6] a read never overlays another mount's appended bytes with a buffered append", () => {
  expect(readAfterAppend(LINE.length + 1)).toBe(DISPLACED);
});
