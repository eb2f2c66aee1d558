/** Reads a data directory's chunks, from the directory or its object store, while its node may be running. */

import { relative } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { namesByNumber } from "#node/chunks/chunk-names.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import { readLedger } from "#node/chunks/fence/own-ledger.ts";
import { openStoredChunks } from "#node/chunks/open-stores.ts";
import { readPlace } from "#node/chunks/place-file.ts";
import { trailerOf } from "#node/chunks/trailer.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import type { ReadChunk } from "../copy-chunks.ts";
import { readFrom } from "./chunk-files.ts";
import { DirectoryStore } from "./directory-store.ts";

export interface StoredChunks extends Disposable {
  readonly of: (tenant: string) => ReadChunk;
}

const CORRUPT = new Uint8Array();

export async function openStored(directory: DataDirectory): Promise<StoredChunks> {
  if (readPlace(directory.chunksPlace) === null) {
    // The reads bypass LocalChunkStore, which would remove the node's temporary files.
    const store = new DirectoryStore(directory.path);
    return {
      of: (tenant) => readFrom({ store, directory: relative(directory.path, directory.chunks(tenant)) }),
      [Symbol.dispose]: () => {},
    };
  }
  const stores = await openStoredChunks(directory);
  const of = (tenant: string): ReadChunk => {
    const { numbers } = readLedger(directory.chunkNames, tenant);
    return readObject(
      stores.of(
        tenant,
        namesByNumber((id) => numbers.get(id)),
      ),
    );
  };
  return { of, [Symbol.dispose]: () => stores.close() };
}

/** A corrupt chunk is returned empty. */
export function readObject(store: ChunkStore): ReadChunk {
  return async (id) => {
    try {
      const { bytes, release } = await store.get(Uint8Array.fromHex(id), 0, SEALED_CHUNK_MAX_BYTES);
      const stored = Buffer.concat([bytes, trailerOf(bytes)]);
      release?.();
      return stored;
    } catch (error) {
      if (!(error instanceof NodeError)) throw error;
      if (error.code === "not_found") return null;
      if (error.code === "damaged") return CORRUPT;
      throw error;
    }
  };
}
