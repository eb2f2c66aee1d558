/** The conformance suite for chunk stores. Each store's test file calls it. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { ChunkStore } from "../chunk-store.ts";
import { pagesOfParts } from "../listing.ts";

export interface ChunkStoreFixture {
  open(): MaybePromise<ChunkStore>;
  /** Opens the store as a cluster's node does, if that differs. */
  openShared?(): ChunkStore;
  destroy(): void;
}

function chunkId(n: number): Uint8Array {
  return new Uint8Array(32).fill(n);
}
function content(length: number, seed = 1): Uint8Array {
  return new Uint8Array(length).map((_, i) => (i * 31 + seed) & 0xff);
}

/** The error code of `work`. `rejects` would block a Worker's messages while it waits. */
export async function codeOf(work: MaybePromise<unknown>): Promise<string> {
  try {
    await work;
    return "done";
  } catch (error) {
    return error instanceof NodeError ? error.code : String(error);
  }
}

export function chunkStoreConformance(name: string, makeFixture: () => ChunkStoreFixture): void {
  describe(`chunk store ${name}`, () => {
    let fixture: ChunkStoreFixture;
    let store: ChunkStore;
    beforeEach(async () => {
      fixture = makeFixture();
      store = await fixture.open();
    });
    afterEach(() => {
      store.close();
      fixture.destroy();
    });

    const listed = async () => (await Array.fromAsync(pagesOfParts((part) => store.listPart(part)))).flat();
    const always = () => true;
    const never = () => false;

    test.each([49, 65_600, SEALED_CHUNK_MAX_BYTES])("a chunk of %d bytes is read back, whole and in part", async (length) => {
      const body = content(length);
      expect(await store.put(chunkId(1), body)).toEqual({ existed: false });
      const whole = await store.get(chunkId(1), 0, SEALED_CHUNK_MAX_BYTES);
      expect(whole.totalBytes).toBe(length);
      expect(Buffer.compare(whole.bytes, body)).toBe(0);
      expect(Buffer.compare((await store.get(chunkId(1), 0, length)).bytes, body)).toBe(0);
      for (const [offset, count] of [
        [0, 1],
        [7, 20],
        [length - 3, 3],
        [length - 3, 100],
        [length, 1],
        [length + 5, 1],
      ] as const) {
        const part = await store.get(chunkId(1), offset, count);
        expect(part.totalBytes).toBe(length);
        expect(Buffer.compare(part.bytes, body.subarray(offset, offset + count))).toBe(0);
      }
    });

    test("sizes that are impossible for an encrypted chunk are refused", async () => {
      for (const length of [0, 48, SEALED_CHUNK_MAX_BYTES + 1]) {
        expect(await codeOf(store.put(chunkId(1), content(length)))).toBe("bad_request");
      }
      expect(await store.exists(chunkId(1))).toBeFalse();
    });

    test("an unknown chunk is not found", async () => {
      expect(await codeOf(store.get(chunkId(9), 0, 1))).toBe("not_found");
      expect(await store.exists(chunkId(9))).toBeFalse();
      expect(await store.delete(chunkId(9), never)).toBeFalse();
    });

    test("a second put reports a duplicate, and touches the chunk", async () => {
      await store.put(chunkId(1), content(100));
      const before = (await listed())[0]?.touchedMs ?? Number.NaN;
      await Bun.sleep(15);
      expect(await store.put(chunkId(1), content(100))).toEqual({ existed: true });
      expect((await listed())[0]?.touchedMs).toBeGreaterThan(before);
    });

    test("concurrent puts of one chunk store it intact", async () => {
      const body = content(100_000);
      const results = await Promise.all(Array.from({ length: 8 }, () => store.put(chunkId(1), body)));
      expect(results.filter(({ existed }) => !existed).length).toBe(1);
      expect((await store.get(chunkId(1), 0, 100_000)).bytes.length).toBe(100_000);
    });

    test("[GRANT-6] a put with other content changes nothing", async () => {
      const body = content(1_000);
      await store.put(chunkId(1), body);
      for (const other of [content(999), content(1_001), content(1_000, 2)]) {
        expect(await codeOf(store.put(chunkId(1), other))).toBe("exists");
        expect(await codeOf(store.put(chunkId(1), other, false, undefined, { isReferenced: never }))).toBe("not_authorized");
      }
      expect(Buffer.compare((await store.get(chunkId(1), 0, SEALED_CHUNK_MAX_BYTES)).bytes, body)).toBe(0);
    });

    test("[GRANT-6] a restricted put does not create a chunk that is referenced", async () => {
      expect(await codeOf(store.put(chunkId(1), content(100), false, undefined, { isReferenced: always }))).toBe("not_authorized");
      expect(await store.exists(chunkId(1))).toBeFalse();
    });

    test("[GRANT-6] a chunk that another node creates during a put stays, and the probe for that leaves nothing", async () => {
      store.close();
      store = await (fixture.openShared ?? fixture.open)();
      const other = await fixture.open();
      const isReferenced = async (): Promise<boolean> => (await other.put(chunkId(1), content(100, 2))).existed;
      expect(await codeOf(store.put(chunkId(1), content(100), false, undefined, { isReferenced }))).toBe("not_authorized");
      expect(Buffer.compare((await store.get(chunkId(1), 0, 100)).bytes, content(100, 2))).toBe(0);
      other.close();
      expect(await store.hasExclusiveCreate()).toBeTrue();
      expect(await listed()).toHaveLength(1);
    });

    test("chunks are listed, and survive a restart", async () => {
      for (const n of [1, 2, 200]) await store.put(chunkId(n), content(100, n));
      store = await fixture.open();
      expect((await listed()).map(({ id }) => id[0]).sort()).toEqual([1, 2, 200]);
      expect(await store.exists(chunkId(200))).toBeTrue();
      expect(Buffer.compare((await store.get(chunkId(200), 0, 100)).bytes, content(100, 200))).toBe(0);
    });

    test("delete consults its callback at the last moment, with the time of the last put", async () => {
      await store.put(chunkId(1), content(100));
      expect(await store.delete(chunkId(1), always)).toBeFalse();
      expect(await store.exists(chunkId(1))).toBeTrue();
      let reportedMs = 0;
      const deleted = await store.delete(chunkId(1), (touchedMs) => {
        reportedMs = touchedMs;
        return false;
      });
      expect(deleted).toBeTrue();
      expect(Math.abs(reportedMs - Date.now())).toBeLessThan(60_000);
      expect(await store.exists(chunkId(1))).toBeFalse();
      expect(await codeOf(store.get(chunkId(1), 0, 1))).toBe("not_found");
    });

    test("a put during a delete waits and rewrites the chunk, which counts as missing meanwhile", async () => {
      await store.put(chunkId(1), content(100));
      const { promise, resolve } = Promise.withResolvers<boolean>();
      const deleting = store.delete(chunkId(1), () => promise);
      await Bun.sleep(1);
      expect(await store.exists(chunkId(1))).toBeFalse();
      const putting = store.put(chunkId(1), content(100));
      resolve(false);
      expect(await deleting).toBeTrue();
      expect(await putting).toEqual({ existed: false });
      expect(await store.exists(chunkId(1))).toBeTrue();
    });

    test("a chunk's stored size follows its puts and deletes", async () => {
      expect(await store.storedBytes(chunkId(1))).toBeNull();
      await store.put(chunkId(1), content(100));
      expect(await store.storedBytes(chunkId(1))).toBe(100 + store.extraBytes);
      await store.delete(chunkId(1), never);
      expect(await store.storedBytes(chunkId(1))).toBeNull();
      await store.put(chunkId(1), content(200));
      expect(await store.storedBytes(chunkId(1))).toBe(200 + store.extraBytes);
    });

    test("verify accepts an intact chunk, and free space is reported", async () => {
      await store.put(chunkId(1), content(100));
      expect(await store.verify(chunkId(1))).toBeNull();
      expect(await store.verify(chunkId(2))).toContain(chunkId(2).toHex());
      const { totalBytes, freeBytes } = store.space();
      expect(totalBytes).toBeGreaterThanOrEqual(freeBytes);
      expect(freeBytes).toBeGreaterThan(0);
    });
  });
}
