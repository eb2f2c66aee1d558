import { expect, test } from "bun:test";
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import { Arrivals } from "./arrivals.ts";

const HOUR_MS = 3_600_000;
const [announced, other] = [1, 2].map((byte) => ({ id: Uint8Array.of(byte) })) as [ChunkRef, ChunkRef];

test.each([
  ["succeeds", () => Promise.resolve(), HOUR_MS],
  ["fails", () => Promise.reject(new Error("no node")), HOUR_MS],
  ["hangs", () => new Promise<void>(() => {}), 1],
])("[STAGE-14] a read waits for its own chunk only, and continues if the transfer %s", async (_, transfer, waitMs) => {
  const arrivals = new Arrivals();
  arrivals.announce([announced], transfer(), waitMs);
  expect([arrivals.of(announced), arrivals.of(other)]).toEqual([expect.any(Promise), undefined]);
  await arrivals.of(announced);
  expect(arrivals.of(announced)).toBeUndefined();
});
