import { expect, test } from "bun:test";
import { setImmediate as turn } from "node:timers/promises";
import { BlockArena } from "#client/cache/memory/block-arena.ts";
import { MIB } from "#common/protocol/limits.ts";
import { CellWindow } from "./cell-window.ts";

const CHUNK_CELLS = 64;
const TRANSFERS = 100;

/** Ends all transfers in flight together, again and again. Returns how many there were the first four times. */
async function wavesOf(arenaMib: number, promptMs: number, requestsEach = 1): Promise<number[]> {
  const window = new CellWindow(new BlockArena(arenaMib * MIB), new AbortController().signal, promptMs);
  const inFlight: (() => void)[] = [];
  const transfer = (): Promise<void> => new Promise((resolve) => inFlight.push(resolve));
  const started = (async () => {
    for (let i = 0; i < TRANSFERS; i++) await window.start(CHUNK_CELLS, transfer, requestsEach);
  })();
  const waves: number[] = [];
  for (await turn(); inFlight.length > 0; await turn()) {
    waves.push(inFlight.length);
    for (const end of inFlight.splice(0)) end();
  }
  await started;
  return waves.slice(0, 4);
}

test("[STAGE-13] the window doubles while transfers are prompt, up to a third of the arena", async () => {
  expect(await wavesOf(256, Number.POSITIVE_INFINITY)).toEqual([8, 16, 21, 21]);
  expect(await wavesOf(24, Number.POSITIVE_INFINITY)).toEqual([2, 2, 2, 2]);
});

test("[STAGE-13] the window does not grow for slow transfers, nor for many small requests", async () => {
  expect(await wavesOf(256, 0)).toEqual([8, 8, 8, 8]);
  expect(await wavesOf(256, Number.POSITIVE_INFINITY, CHUNK_CELLS)).toEqual([8, 8, 8, 8]);
});
