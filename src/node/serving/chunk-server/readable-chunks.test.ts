import { expect, test } from "bun:test";
import { ReadableChunks } from "./readable-chunks.ts";

test("[GRANT-1] a permission ends a minute after its question, however often it is used", () => {
  const readable = new ReadableChunks();
  readable.add("a", 1_000);
  expect([30_000, 60_999, 61_000].map((nowMs) => readable.has("a", nowMs))).toEqual([true, true, false]);
  expect(readable.has("b", 1_000)).toBeFalse();
});

test("only the newest permissions are kept", () => {
  const readable = new ReadableChunks();
  for (let i = 0; i < 140_000; i++) readable.add(`${i}`, 0);
  expect(["0", "75000", "139999"].map((key) => readable.has(key, 0))).toEqual([false, true, true]);
});
