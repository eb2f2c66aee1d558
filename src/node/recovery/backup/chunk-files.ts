/** A tenant's chunks in a backup or a data directory, as the source or the target of a copy. */

import { numberedName, PLAIN_NAMES, parseChunkName } from "#node/chunks/chunk-names.ts";
import { trailerFits } from "#node/chunks/trailer.ts";
import { ChunkIdSet } from "#node/metadata/tables/chunk-id-set.ts";
import type { ChunkTarget, ReadChunk } from "../copy-chunks.ts";
import type { BackupStore, StoredFile } from "./store.ts";

export interface ChunkFiles {
  readonly store: BackupStore;
  /** Holds the chunks, in subdirectories named by their first two digits. */
  readonly directory: string;
}

function pathOfChunk(directory: string, name: string): string {
  return `${directory}/${name.slice(0, 2)}/${name}`;
}

/** Each chunk's highest name number in a directory, if it is above 0. */
async function numbersIn(store: BackupStore, directory: string): Promise<Map<string, number>> {
  const numbers = new Map<string, number>();
  for await (const file of store.files(directory)) {
    const name = parseChunkName(file);
    if (name !== null && name.number > (numbers.get(name.id) ?? 0)) numbers.set(name.id, name.number);
  }
  return numbers;
}

export function readFrom({ store, directory }: ChunkFiles): ReadChunk {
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

/** `isSuspect` says whether a listed copy must be read before a backup relies on it. */
export async function openFilesTarget(
  { store, directory }: ChunkFiles,
  isSuspect?: (id: string, file: StoredFile) => boolean,
): Promise<ChunkTarget & Disposable> {
  const names = (await store.chunkNames?.()) ?? PLAIN_NAMES;
  const [trusted, suspects] = [new ChunkIdSet(), new ChunkIdSet()];
  const listings = new Map<string, Promise<void>>();
  const list = async (part: string): Promise<void> => {
    for await (const file of store.entries(`${directory}/${part}`)) {
      const id = parseChunkName(file.name)?.id;
      if (id !== undefined && names.of(id) === file.name) (isSuspect?.(id, file) ? suspects : trusted).add(Uint8Array.fromHex(id));
    }
  };
  return {
    check: "checksum",
    async stateOf(id) {
      await listings.getOrInsertComputed(id.slice(0, 2), list);
      // Each id comes once, so deleting it keeps the sets small.
      const bytes = Uint8Array.fromHex(id);
      return trusted.delete(bytes) > 0 ? "verified" : suspects.delete(bytes) > 0 ? "unverified" : "absent";
    },
    get: (id) => store.get(pathOfChunk(directory, names.of(id))),
    put: (id, stored) => store.put(pathOfChunk(directory, names.of(id)), stored),
    [Symbol.dispose]() {
      for (const ids of [trusted, suspects]) ids[Symbol.dispose]();
    },
  };
}
