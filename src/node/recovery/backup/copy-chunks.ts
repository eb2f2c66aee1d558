/** Copies the chunks that a store lacks from another, and verifies each. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { numberedName, PLAIN_NAMES, parseChunkName } from "#node/chunks/chunk-names.ts";
import { trailerFits } from "#node/chunks/trailer.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import type { BackupStore, StoredFile } from "./store.ts";

/** Up to 4 MiB each: enough to keep a disk and a network busy. */
const CHUNKS_AT_ONCE = 8;

/** Reads a stored chunk with its trailer; null if it is missing. `id` is in hexadecimal. */
export type ReadChunk = (id: string) => Promise<Uint8Array | null>;

export interface Place {
  readonly store: BackupStore;
  /** Holds the chunks, in subdirectories named by their first two digits. */
  readonly directory: string;
}

function pathOfChunk(directory: string, name: string): string {
  return `${directory}/${name.slice(0, 2)}/${name}`;
}

/** By id, the highest name number in a directory, if it is above 0. */
async function numbersIn(store: BackupStore, directory: string): Promise<Map<string, number>> {
  const numbers = new Map<string, number>();
  for await (const file of store.files(directory)) {
    const name = parseChunkName(file);
    if (name !== null && name.number > (numbers.get(name.id) ?? 0)) numbers.set(name.id, name.number);
  }
  return numbers;
}

export function readFrom({ store, directory }: Place): ReadChunk {
  const parts = new Map<string, Promise<Map<string, number>>>();
  const readRenamed: ReadChunk = async (id) => {
    const number = (await parts.getOrInsertComputed(id.slice(0, 2), (part) => numbersIn(store, `${directory}/${part}`))).get(id);
    return number === undefined ? null : await store.get(pathOfChunk(directory, numberedName(id, number)));
  };
  return async (id) => {
    const plain = await store.get(pathOfChunk(directory, id));
    // Only the chunk's present name gets a repair.
    const isUsable = plain !== null && (store.chunkNames === undefined || trailerFits(plain));
    return isUsable ? plain : ((await readRenamed(id)) ?? plain);
  };
}

export interface ChunkCopyJob {
  readonly from: ReadChunk;
  /** null only verifies the chunks. */
  readonly to: Place | null;
  /** Sorted; there may be many millions. */
  readonly ids: Iterable<Uint8Array>;
  /** Whether the target's copy must be read, and replaced if it is corrupt. */
  readonly isSuspect?: (id: string, file: StoredFile) => boolean;
  readonly stop: AbortSignal;
  /** `bytes` is null if the target already had the chunk. */
  readonly onChunk: (bytes: number | null) => void;
  readonly onCorruption: (line: string, id: string) => MaybePromise<void>;
}

/** @throws the stores' errors, or the reason of `stop`, after all copies in flight have ended */
export async function copyChunks({ from, to, ids, isSuspect, stop, onChunk, onCorruption }: ChunkCopyJob): Promise<void> {
  const names = (await to?.store.chunkNames?.()) ?? PLAIN_NAMES;
  using suspects = new ChunkIdSet();
  const copy = async (id: string): Promise<void> => {
    if (to !== null && suspects.delete(Uint8Array.fromHex(id)) > 0) {
      const there = await to.store.get(pathOfChunk(to.directory, names.of(id)));
      if (there !== null && trailerFits(there)) return onChunk(null);
    }
    const bytes = await from(id);
    if (bytes === null) await onCorruption(`chunk ${id} is missing`, id);
    else if (!trailerFits(bytes)) await onCorruption(`chunk ${id} fails its checksum`, id);
    else await to?.store.put(pathOfChunk(to.directory, names.of(id)), bytes);
    onChunk(bytes?.length ?? 0);
  };
  let batch: string[] = [];
  const copyBatch = async (): Promise<void> => {
    stop.throwIfAborted();
    const copies = batch.map(copy);
    batch = [];
    await Promise.all(copies).finally(() => Promise.allSettled(copies));
  };
  let part = "";
  using present = new ChunkIdSet();
  for (const chunk of ids) {
    const id = chunk.toHex();
    if (to !== null && id.slice(0, 2) !== part) {
      await copyBatch();
      part = id.slice(0, 2);
      for await (const file of to.store.entries(`${to.directory}/${part}`)) {
        const found = parseChunkName(file.name)?.id;
        if (found !== undefined && names.of(found) === file.name)
          (isSuspect?.(found, file) ? suspects : present).add(Uint8Array.fromHex(found));
      }
    }
    if (present.delete(chunk) > 0) onChunk(null);
    else batch.push(id);
    if (batch.length === CHUNKS_AT_ONCE) await copyBatch();
  }
  await copyBatch();
}
