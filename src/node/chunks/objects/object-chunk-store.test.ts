import { expect, spyOn, test } from "bun:test";
import { NodeError } from "#common/protocol/errors.ts";
import { ANY_TIME_MS } from "../chunk-names.ts";
import { MemoryObjects } from "../testing/memory-objects.ts";
import { ObjectChunkStore } from "./object-chunk-store.ts";

const ID = new Uint8Array(32).fill(7);

/** A store whose only chunk has met a failed deletion, which may execute for `lateMs`. Its objects' times are rounded down, as in S3. */
async function afterFailedDeletion(lateMs) {
  const objects = new MemoryObjects();
  const store = new ObjectChunkStore(objects, { promised: { bytes: 0 }, space: () => ({ totalBytes: 1, freeBytes: 1 }) });
  await store.put(ID, new Uint8Array(100));
  for (const object of objects.objects.values()) object.modifiedMs -= 1_000;
  using _refusal = spyOn(objects, "delete").mockImplementation(async (_, attempts) => {
    await attempts.begin();
    attempts.ended(lateMs);
    throw new NodeError("io", "refused");
  });
  await expect(store.delete(ID, () => false)).rejects.toThrow("refused");
  return { store, objects };
}

test("[SPACE-1] a refused deletion keeps the exact time of the upload, so the chunk does not seem older than the node", async () => {
  const startMs = Date.now();
  const { store } = await afterFailedDeletion(0);
  expect(await store.delete(ID, (touchedMs) => touchedMs < startMs)).toBe(true);
});

test("after a deletion with an unknown outcome, only the store tells whether the chunk exists", async () => {
  const { store, objects } = await afterFailedDeletion(ANY_TIME_MS);
  objects.objects.clear();
  expect(await store.exists(ID)).toBe(false);
});
