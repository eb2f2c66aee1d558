import { expect, test } from "bun:test";
import { CHUNK_PARTS } from "#common/protocol/limits.ts";
import { PAGE_ENTRIES_MAX } from "../listing.ts";
import { objectPages } from "../objects/object-directory.ts";
import type { RadosJob } from "./messages.ts";
import { RadosObjects } from "./rados-objects.ts";
import type { RadosThread } from "./rados-thread.ts";

// A real pool needs 256,000 objects for the second page of a part.
test("a part with many objects is listed in pages, each object once", async () => {
  const PART = 7;
  /** Positions in the pool's hash range: denser towards the end of the part, and some in the next one. */
  const hashes = Array.from({ length: 20_000 }, (_, i) => (PART + 1.1 * Math.sqrt(i / 20_000)) / CHUNK_PARTS);
  const thread = {
    do: async (_: string, { part, parts, max }: RadosJob & { what: "list" }) => {
      const found = hashes.filter((hash) => Math.floor(hash * parts) === part);
      return found.length > max ? null : { objects: found.map((hash) => ({ name: String(hash) })) };
    },
  } as unknown as RadosThread;
  const pages = await Array.fromAsync(objectPages(new RadosObjects(thread, thread, "t"), PART));
  expect(pages.flat().map(({ name }) => Number(name))).toEqual(hashes.filter((hash) => hash < (PART + 1) / CHUNK_PARTS));
  expect(pages.every(({ length }) => length <= PAGE_ENTRIES_MAX)).toBeTrue();
});
