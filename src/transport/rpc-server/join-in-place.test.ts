import { expect, test } from "bun:test";
import { joinInPlace } from "./join-in-place.ts";

test("a head that fits is put right before its body, and nothing else changes", () => {
  const memory = Uint8Array.of(1, 2, 3, 4, 5, 6);
  expect(joinInPlace([Uint8Array.of(8, 9), memory.subarray(3, 5)], 2)).toEqual([Uint8Array.of(8, 9, 4, 5)]);
  expect([...memory]).toEqual([1, 8, 9, 4, 5, 6]);
});

test.each([
  ["a head beyond the room", 1, 1],
  ["a body in two parts", 2, 2],
])("%s is sent as it is", (_, roomBytes, bodyParts) => {
  const memory = Uint8Array.of(1, 2, 3, 4, 5, 6);
  const parts = [Uint8Array.of(8, 9), ...Array(bodyParts).fill(memory.subarray(3, 5))];
  expect(joinInPlace(parts, roomBytes)).toBe(parts);
  expect([...memory]).toEqual([1, 2, 3, 4, 5, 6]);
});
