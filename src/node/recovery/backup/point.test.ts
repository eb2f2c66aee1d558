import { expect, spyOn, test } from "bun:test";
import { NodeError } from "#common/protocol/errors.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import { DirectoryStore } from "./directory-store.ts";
import { readIds } from "./point.ts";

test("an outage of the store does not pass for a missing list of chunks", async () => {
  using ids = new ChunkIdSet();
  const store = new DirectoryStore("unused");
  const outage = new NodeError("io", "the object store can't be reached");
  spyOn(store, "read").mockReturnValue({ [Symbol.asyncIterator]: () => ({ next: () => Promise.reject(outage) }) });
  await expect(readIds(store, "point", "t", ids)).rejects.toBe(outage);
});
