import { expect, test } from "bun:test";
import { BlockArena } from "#client/cache/memory/block-arena.ts";
import { BLOCK_BYTES, MIB } from "#common/protocol/limits.ts";
import { WaitingWrites } from "./waiting-writes.ts";

function withCopies(count: number) {
  const arena = new BlockArena(48 * MIB);
  const waiting = new WaitingWrites(arena);
  const data = new Uint8Array(MIB);
  return { arena, waiting, copies: Array.from({ length: count }, () => waiting.copy(data)) };
}

test("copies beyond 24 MiB take the place of L1 until they are freed", () => {
  const { arena, waiting, copies } = withCopies(30);
  expect(arena.pinnedCount * BLOCK_BYTES).toBe(6 * MIB);
  for (const copy of copies) waiting.free(copy);
  expect([arena.pinnedCount, copies[0].length]).toEqual([0, 0]);
});

test("a write does not wait behind a read that needs the cells which the copies have borrowed", async () => {
  const { arena, waiting } = withCopies(30);
  void arena.take(arena.cellCount).then((cells) => arena.unpinUnused(cells));
  expect(await waiting.takeCells(17)).toHaveLength(17);
});
