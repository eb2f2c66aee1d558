import { expect, test } from "bun:test";
import { requireChunks } from "./require-chunks.ts";

const ids = Array.from({ length: 10_000 }, (_, i) => new Uint8Array(new Uint32Array(8).fill(i).buffer));

test("checking thousands of chunks does not block other requests", async () => {
  let looked = 0;
  const seen = new Set<number>();
  let isOver = false;
  const other = (): void => {
    seen.add(looked);
    if (!isOver) setImmediate(other);
  };
  other();
  await requireChunks({ storedBytes: () => ++looked }, ids);
  isOver = true;
  expect(looked).toBe(ids.length);
  expect(seen.size).toBeGreaterThan(10);
});

test("the error names the missing chunk", async () => {
  await expect(requireChunks({ storedBytes: (id) => (id === ids[9_999] ? null : 100) }, ids)).rejects.toMatchObject({
    code: "missing_chunk",
    message: expect.stringContaining(ids[9_999]?.toHex() ?? "-"),
  });
});
