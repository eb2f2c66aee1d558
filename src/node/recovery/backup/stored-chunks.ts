/** Reads a data directory's chunks, from the directory or its object store, while its node may be running. */

import { join, relative } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { namesByNumber, parseChunkName } from "#node/chunks/chunk-names.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";
import { readLedger } from "#node/chunks/fence/own-ledger.ts";
import { pagesOfParts } from "#node/chunks/listing.ts";
import { listFiles } from "#node/chunks/local/list-files.ts";
import { openStoredChunks } from "#node/chunks/open-stores.ts";
import { readPlace } from "#node/chunks/place-file.ts";
import { trailerOf } from "#node/chunks/trailer.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import type { ReadChunk } from "../copy-chunks.ts";
import { readFrom } from "./chunk-files.ts";
import { DirectoryStore } from "./directory-store.ts";

export interface StoredChunks extends Disposable {
  readonly of: (tenant: string) => ReadChunk;
  /** Lists a tenant's chunks in pages of ids, in hexadecimal. */
  readonly list: (tenant: string) => AsyncIterable<string[]>;
}

const CORRUPT = new Uint8Array();

export async function openStored(directory: DataDirectory): Promise<StoredChunks> {
  if (readPlace(directory.chunksPlace) === null) {
    // The reads bypass LocalChunkStore, which would remove the node's temporary files.
    const store = new DirectoryStore(directory.path);
    return {
      of: (tenant) => readFrom({ store, directory: relative(directory.path, directory.chunks(tenant)) }),
      list: (tenant) => listDirectory(directory.chunks(tenant)),
      [Symbol.dispose]: () => {},
    };
  }
  const stores = await openStoredChunks(directory);
  const storeOf = (tenant: string): ChunkStore => {
    const { numbers } = readLedger(directory.chunkNames, tenant);
    return stores.of(
      tenant,
      namesByNumber((id) => numbers.get(id)),
    );
  };
  return {
    of: (tenant) => readObject(storeOf(tenant)),
    list: (tenant) => listObjects(storeOf(tenant)),
    [Symbol.dispose]: () => stores.close(),
  };
}

/** Lists the chunks in one tenant's directory. */
export async function* listDirectory(path: string): AsyncGenerator<string[]> {
  for (const part of await new DirectoryStore(path).directories(""))
    for await (const names of listFiles(join(path, part))) yield names.flatMap((name) => parseChunkName(name)?.id ?? []);
}

export async function* listObjects(store: ChunkStore): AsyncGenerator<string[]> {
  for await (const page of pagesOfParts((part) => store.listPart(part))) yield page.map(({ id }) => id.toHex());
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
