import { expect, jest, test } from "bun:test";
import { BLOCK_BYTES } from "../../protocol/limits.ts";
import { ARENA_MIN_BYTES, BlockArena } from "../memory/block-arena.ts";
import { DeferredBlocks } from "./deferred-blocks.ts";

const ref = { id: new Uint8Array(32), epoch: 1, bytes: 2 * BLOCK_BYTES };

test("a run that the queue asks for before L1 has cached it stays deferred", () => {
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const onLost = jest.fn();
  const deferred = new DeferredBlocks(arena, onLost);
  const cells = arena.tryTake(2);
  deferred.add({ ref, first: 0, cells });
  expect(deferred.take(1)).toBeNull();
  for (const [block, cell] of cells.entries()) arena.publish(cell, "chunk", block, 2);
  arena.unpinAll(cells);
  expect(deferred.take(2)).toMatchObject({ ref, first: 0, cells });
  expect(onLost).not.toHaveBeenCalled();
});

test("no more blocks are remembered than L1 has cells", () => {
  const arena = new BlockArena(ARENA_MIN_BYTES);
  const onLost = jest.fn();
  const deferred = new DeferredBlocks(arena, onLost);
  const cells = arena.tryTake(2);
  for (let i = 0; i <= arena.cellCount / 2; i++) deferred.add({ ref, first: 0, cells });
  expect([deferred.blocks, onLost.mock.calls]).toEqual([arena.cellCount, [[2]]]);
});
