import { expect, test } from "bun:test";
import { ChunkPins } from "./chunk-pins.ts";

test("a chunk is pinned while any delta that refers to it is in flight", () => {
  const pins = new ChunkPins();
  const chunk = (n: number) => new Uint8Array(32).fill(n);
  const put = (...chunks: Uint8Array[]) => ({ key: new Uint8Array(9), link: 0, chunks, value: new Uint8Array(1) });
  const pinned = () => [1, 2, 3, 4].filter((n) => pins.has(chunk(n)));
  const unpinFirst = pins.pin([put(chunk(1)), put(chunk(2), chunk(3))]);
  const unpinSecond = pins.pin([put(chunk(3))]);
  expect(pinned()).toEqual([1, 2, 3]);
  unpinFirst();
  expect(pinned()).toEqual([3]);
  unpinSecond();
  expect(pinned()).toEqual([]);
});
