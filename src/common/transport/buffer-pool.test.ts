import { ptr } from "bun:ffi";
import { expect, test } from "bun:test";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import { giveBuffer, takeBuffer, withSpare } from "./buffer-pool.ts";

test.each([40_000, 110_000, 600_000])("buffers of %i bytes start at a page, and do not overlap", (length) => {
  const buffers = Array.from({ length: 20 }, (_, i) => takeBuffer(length).fill(i));
  for (const [i, buffer] of buffers.entries()) {
    expect(ptr(buffer) % 4_096).toBe(0);
    expect([buffer.length, buffer[0], buffer.at(-1)]).toEqual([length, i, i]);
    giveBuffer(buffer);
  }
});

test("spare capacity is offered only behind a whole borrowed buffer, never over bytes in use", () => {
  const body = takeBuffer(BLOCK_BYTES);
  const longer = withSpare(body, 8);
  expect(longer?.buffer).toBe(body.buffer);
  expect(longer?.length).toBe(BLOCK_BYTES + 8);
  const foreign = new Uint8Array(2 * BLOCK_BYTES).subarray(0, BLOCK_BYTES);
  for (const other of [body.subarray(0, -8), body.subarray(8), foreign]) expect(withSpare(other, 8)).toBeNull();
  expect(withSpare(body, BLOCK_BYTES)).toBeNull();
  giveBuffer(body);
  expect(withSpare(body, 8)).toBeNull();
});
