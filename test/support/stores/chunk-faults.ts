/** Tests of every chunk store's guarantees when its disk or object store fails. */

import { describe, expect, setSystemTime, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { CHUNK_ID_BYTES, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import { codeOf } from "#node/chunks/testing/conformance.ts";
import { trailerOf } from "#node/chunks/trailer.ts";
import { until } from "../deadline.ts";

/** More than the 15 minutes that S3 tolerates. */
const SKEW_MS = 3_600_000;
const BODY = randomBytes(300_000);

export interface FaultyStore {
  /** Opens the same chunks each time, with no cached state. */
  open(): ChunkStore;
  /** Overwrites a chunk's stored bytes, bypassing the store. */
  overwrite(id: Uint8Array, stored: Uint8Array): Promise<unknown>;
  setFull(isFull: boolean): Promise<unknown>;
  /** Makes the store unresponsive while `meanwhile` runs. */
  interrupt(meanwhile: () => void): Promise<void>;
}

export function chunkStoreFaults(name: string, faulty: FaultyStore): void {
  const newId = (): Uint8Array => randomBytes(CHUNK_ID_BYTES);
  const isWhole = async (id: Uint8Array): Promise<boolean> => BODY.equals((await faulty.open().get(id, 0, SEALED_CHUNK_MAX_BYTES)).bytes);

  describe(`chunk store ${name} under faults`, () => {
    test.each([
      ["with a wrong checksum", Buffer.concat([randomBytes(BODY.length), trailerOf(BODY)])],
      ["truncated to half", BODY.subarray(0, BODY.length / 2)],
      ["truncated to nothing", BODY.subarray(0, 0)],
    ])("a chunk %s is reported as corrupt, and a new put repairs it", async (_, stored) => {
      const [store, id] = [faulty.open(), newId()];
      await store.put(id, BODY);
      await faulty.overwrite(id, stored);
      expect(await codeOf(store.get(id, 0, SEALED_CHUNK_MAX_BYTES))).toBe("damaged");
      expect(await store.verify(id)).toContain(id.toHex());
      expect(await store.put(id, BODY)).toEqual({ existed: false });
      expect(await isWhole(id)).toBeTrue();
    });

    test.each([SKEW_MS, -SKEW_MS])(
      "with the node's clock off by %d ms, a chunk just put does not look old to garbage collection",
      async (skewMs) => {
        const nowMs = Date.now() + skewMs;
        setSystemTime(nowMs);
        try {
          const [store, id] = [faulty.open(), newId()];
          await store.put(id, BODY);
          expect(await store.delete(id, (touchedMs) => touchedMs > nowMs - SKEW_MS / 2)).toBeFalse();
          expect(await isWhole(id)).toBeTrue();
        } finally {
          setSystemTime();
        }
      },
    );

    test("a full store refuses puts and keeps nothing of them; reads and deletions work, and puts resume when space is freed", async () => {
      const [store, old] = [faulty.open(), newId()];
      await store.put(old, BODY);
      let [id, code] = [old, "done"];
      await faulty.setFull(true);
      try {
        await until(async () => {
          id = newId();
          code = await codeOf(store.put(id, BODY));
          return code !== "done";
        }, "a put to fail");
        expect([code, await store.exists(id), await isWhole(old)]).toEqual(["no_space", false, true]);
        expect(await store.delete(old, () => false)).toBeTrue();
      } finally {
        await faulty.setFull(false);
      }
      await until(async () => (await codeOf(store.put(id, BODY))) === "done", "a put to succeed");
      expect(await isWhole(id)).toBeTrue();
    });

    test("a put and a deletion wait for the end of an outage, and no earlier chunk is lost", async () => {
      const [store, kept, deleted, added] = [faulty.open(), newId(), newId(), newId()];
      for (const id of [kept, deleted]) await store.put(id, BODY);
      const waiting: Promise<string>[] = [];
      await faulty.interrupt(() => waiting.push(codeOf(store.put(added, BODY)), codeOf(store.delete(deleted, () => false))));
      expect(await Promise.all(waiting)).toEqual(["done", "done"]);
      expect([await isWhole(kept), await isWhole(added), await faulty.open().exists(deleted)]).toEqual([true, true, false]);
    });
  });
}
