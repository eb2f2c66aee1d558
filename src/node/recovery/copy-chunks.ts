/** Copies one tenant's chunks into a target that may have some already. Backups, restores, moves and imports all use it. */
import { forEachConcurrently } from "#common/async/concurrently.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { discard } from "#common/discard.ts";
import { trailerFits } from "#node/chunks/trailer.ts";

/**
 * The number of concurrent copies, by the target's check. A chunk takes up to 4 MiB, or with "bytes" up to 12 MiB and three round trips.
 */
const CHUNKS_AT_ONCE = { checksum: 8, bytes: 32 };

/** Reads a stored chunk with its trailer; null if it is missing. `id` is in hexadecimal, here and below. */
export type ReadChunk = (id: string) => Promise<Uint8Array | null>;

export type Fault = "is missing" | "fails its checksum";

/** An "unverified" copy is read, and replaced unless it passes the target's check. */
export type CopyState = "verified" | "unverified" | "absent";

export interface ChunkTarget {
  /** "bytes" is for a store that replaces the source: each copy is read back, and must equal the original. */
  readonly check: "checksum" | "bytes";
  stateOf(id: string): MaybePromise<CopyState>;
  get: ReadChunk;
  /** Creates or replaces the copy, durably. */
  put(id: string, stored: Uint8Array): Promise<void>;
  /** Records that a copy was compared with its original. */
  markVerified?(id: string, bytes: number): void;
}

export interface ChunkCopyJob {
  readonly from: ReadChunk;
  /** The copy's target, or null to verify only the source. */
  readonly to: ChunkTarget | null;
  /** The chunks to copy. There may be many millions. */
  readonly ids: Iterable<Uint8Array>;
  readonly stop: AbortSignal;
  /** Called for each id. `bytes` is 0 if nothing was copied. */
  readonly onChunk: (bytes: number) => void;
  /** Neither side has the chunk intact. */
  readonly onFault: (id: string, fault: Fault) => MaybePromise<void>;
}

/** @throws the stores' errors, or the reason of `stop`, after all copies in flight have ended */
export async function copyChunks(job: ChunkCopyJob): Promise<void> {
  const running = new Set<Promise<void>>();
  const copyAndReport = async (id: string): Promise<void> => {
    job.stop.throwIfAborted();
    const result = await copyChunk(job, id);
    if (typeof result === "string") await job.onFault(id, result);
    job.onChunk(typeof result === "string" ? 0 : result);
  };
  await forEachConcurrently(job.ids, CHUNKS_AT_ONCE[job.to?.check ?? "checksum"], (id) => {
    const copy = copyAndReport(id.toHex()).finally(() => running.delete(copy));
    running.add(copy);
    return copy;
  }).finally(() => Promise.all([...running].map((copy) => copy.catch(discard))));
}

function ifIntact(stored: Uint8Array | null): Uint8Array | null {
  return stored !== null && trailerFits(stored) ? stored : null;
}

/** @returns the bytes copied */
async function copyChunk({ from, to }: ChunkCopyJob, id: string): Promise<number | Fault> {
  const state = await to?.stateOf(id);
  if (state === "verified") return 0;
  const there = to !== null && state === "unverified" ? ifIntact(await to.get(id)) : null;
  if (there !== null && to?.check === "checksum") return 0;
  const original = await from(id);
  const intact = ifIntact(original) ?? there;
  if (intact === null) return original === null ? "is missing" : "fails its checksum";
  const isSame = (stored: Uint8Array | null): boolean => stored !== null && Buffer.compare(stored, intact) === 0;
  const wasThere = isSame(there);
  if (!wasThere) {
    await to?.put(id, intact);
    if (to?.check === "bytes" && !isSame(await to.get(id)))
      throw new Error(`the new store does not return chunk ${id} as it was written; check it, and try again`);
  }
  to?.markVerified?.(id, intact.length);
  return wasThere ? 0 : intact.length;
}
