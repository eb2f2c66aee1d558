import { expect, test } from "bun:test";
import { digestOf, isMarked, isMarkedFor, markedChunkId } from "./chunk-ids.ts";

const HASH = Uint8Array.from({ length: 32 }, (_, at) => at);

test("a marked id is the start of the hash, the magic, the variant and the check", () => {
  expect(markedChunkId(HASH, "datasets", 1).toHex()).toBe("000102030405060708090a0b0c0d0e0f101112136b736b6e73017fed8e37c6d0");
});

test("[GRANT-6] a mark is valid for one namespace and one id, in every variant", () => {
  const ids = [0, 1].map((variant) => markedChunkId(HASH, "datasets", variant));
  for (const id of ids) {
    expect([isMarked(id), isMarkedFor(id, "datasets"), isMarkedFor(id, "dataset"), digestOf(id)]).toEqual([
      true,
      true,
      false,
      digestOf(HASH),
    ]);
    for (const [at, byte] of id.entries()) expect(isMarkedFor(id.with(at, byte ^ 1), "datasets")).toBeFalse();
  }
  expect(isMarked(HASH)).toBeFalse();
});
