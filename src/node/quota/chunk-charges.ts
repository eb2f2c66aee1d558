/**
 * The chunks that count against the quotas of a tenant's namespaces. A shard knows which chunks it references and the store knows their
 * sizes, so this ledger joins the two: once by a listing, and then with each commit and each garbage collection. It is in memory, and
 * takes about 50 bytes for each chunk. Charging and releasing are idempotent, so neither waits for the listing.
 */
import { Database } from "bun:sqlite";
import { NodeError } from "../../protocol/errors.ts";
import { CHUNK_PARTS, KIB } from "../../protocol/limits.ts";
import type { ChunkStore } from "../chunks/chunk-store.ts";
import type { Shard } from "../metadata/engine.ts";
import { chunkName } from "../metadata/tables/chunk-list.ts";

/** Parts that are listed at once. Each is at least one round trip to an object store. */
const LISTS_AT_ONCE = 8;

/** A file system gives even the smallest chunk a block. Mounts rarely upload smaller ones. */
export const CHUNK_CHARGE_MIN_BYTES = 4 * KIB;

export interface Charge {
  readonly id: Uint8Array;
  /** See chargedBytes. */
  readonly bytes: number;
}

/** What a chunk of this encrypted size costs a namespace. */
export function chargedBytes(chunks: ChunkStore, bytes: number): number {
  return Math.max(bytes + chunks.extraBytes, CHUNK_CHARGE_MIN_BYTES);
}

/** One namespace's charges. */
export class ChunkCharges {
  readonly shard: Shard;
  bytes = 0;
  isCounted = false;
  readonly #db = new Database(":memory:");

  constructor(shard: Shard) {
    this.shard = shard;
    this.#db.run("PRAGMA journal_mode=OFF; CREATE TABLE charges(id BLOB PRIMARY KEY, bytes INTEGER NOT NULL) WITHOUT ROWID");
  }

  /** 0: the chunk is not charged. */
  bytesOf(id: Uint8Array): number {
    return this.#db.query<{ bytes: number }, [Uint8Array]>("SELECT bytes FROM charges WHERE id = ?").get(id)?.bytes ?? 0;
  }

  /** Replaces an earlier charge: a deleted chunk's id can be used again, for another size. */
  add(charges: readonly Charge[]): void {
    const insert = this.#db.query("INSERT OR REPLACE INTO charges(id, bytes) VALUES(?, ?)");
    for (const { id, bytes } of charges) {
      this.bytes += bytes - this.bytesOf(id);
      insert.run(id, bytes);
    }
  }

  /** Removes those of `ids` that the shard does not reference. */
  async release(ids: readonly Uint8Array[]): Promise<void> {
    const remove = this.#db.query<{ bytes: number }, [Uint8Array]>("DELETE FROM charges WHERE id = ? RETURNING bytes");
    for (const id of ids) {
      if (this.bytesOf(id) === 0) continue;
      // No await for an open shard: a commit must not come between the check and the removal.
      const holds = this.shard.holdsChunk(id, 0);
      if (holds instanceof Promise ? await holds : holds) continue;
      const removed = remove.get(id);
      if (removed !== null) this.bytes -= removed.bytes;
    }
  }
}

/**
 * Fills these ledgers from one listing of the store.
 * @returns the errors of the shards that are corrupt or deleted, which must not affect the other namespaces
 * @throws NodeError of the store
 */
export async function countCharges(chunks: ChunkStore, ledgers: readonly ChunkCharges[]): Promise<Map<ChunkCharges, unknown>> {
  const uncounted = new Set(ledgers);
  const failures = new Map<ChunkCharges, unknown>();
  const forEachLedger = async (work: (ledger: ChunkCharges) => Promise<void>): Promise<void> => {
    for (const ledger of uncounted) {
      await work(ledger).catch((error: unknown) => {
        failures.set(ledger, error);
        uncounted.delete(ledger);
      });
    }
  };
  await forEachLedger(async (ledger) => {
    ledger.isCounted = (await ledger.shard.chunkCount()) === 0;
    if (ledger.isCounted) uncounted.delete(ledger);
  });
  for (let first = 0; first < CHUNK_PARTS && uncounted.size > 0; first += LISTS_AT_ONCE) {
    const lists = await Promise.all(
      Array.from({ length: LISTS_AT_ONCE }, async (_, i) => (await Array.fromAsync(chunks.listPart(first + i))).flat()),
    );
    for (const [i, list] of lists.entries()) {
      const sizes = new Map(list.map(({ id, bytes }) => [chunkName(id), chargedBytes(chunks, bytes)]));
      if (sizes.size === 0) continue;
      await forEachLedger(async (ledger) => {
        const { shard } = ledger;
        for (let ids = await shard.referencedChunks(first + i); ids.length > 0; ids = await shard.referencedChunks(first + i, ids.at(-1)))
          ledger.add(ids.flatMap((id) => chargeOf(id, sizes.get(chunkName(id)))));
        await new Promise((resolve) => setImmediate(resolve));
      });
    }
  }
  for (const ledger of uncounted) ledger.isCounted = true;
  return failures;
}

/** A chunk without a size is lost, or newer than the listing and charged by its commit. */
function chargeOf(id: Uint8Array, bytes: number | undefined): Charge[] {
  return bytes === undefined ? [] : [{ id, bytes }];
}

/** A chunk's encrypted size; null if it is missing or corrupt. @throws NodeError of the store */
export async function storedBytes(chunks: ChunkStore, id: Uint8Array): Promise<number | null> {
  try {
    const { totalBytes, release } = await chunks.get(id, 0, 1);
    release?.();
    return totalBytes;
  } catch (error) {
    if (error instanceof NodeError && (error.code === "not_found" || error.code === "damaged")) return null;
    throw error;
  }
}
