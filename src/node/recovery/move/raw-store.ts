/** Every kind of chunk store as plain objects by name, for a command that copies them. It uses no cache, and disturbs no running node. */
import { existsSync, statfsSync } from "node:fs";
import { open, rm } from "node:fs/promises";
import { join } from "node:path";
import { createFor, otherOwnerOf } from "#common/process/hand-over.ts";
import { replaceFile } from "#common/process/replace-file.ts";
import { CHUNK_PARTS, MIB, SEALED_CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { pagesOfParts } from "#node/chunks/listing.ts";
import { type NamedObject, objectPages } from "#node/chunks/objects/object-directory.ts";
import type { ObjectPlace } from "#node/chunks/objects/object-place.ts";
import { objectRecords } from "#node/chunks/objects/object-records.ts";
import { openPlace } from "#node/chunks/open-place.ts";
import type { StoredAccess } from "#node/chunks/place-file.ts";
import { directoryRecords, type StoreRecords } from "#node/chunks/store-records.ts";
import { TRAILER_BYTES } from "#node/chunks/trailer.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { DirectoryStore } from "../backup/directory-store.ts";

/** A copy leaves this much of a disk free, or this fraction if that is less, because the disk may also hold a running node's metadata. */
const RESERVE_BYTES = 256 * MIB;
const RESERVE_PART = 0.05;

export interface StoreAddress {
  /** An object store or a shared directory, as --chunks names it; null: the data directory. */
  readonly chunks: string | null;
  readonly access: StoredAccess;
}

/** One tenant's chunks, each with its trailer. */
export interface RawChunks {
  list(): AsyncIterable<NamedObject>;
  /** The chunk's bytes, or null if it is missing. */
  get(name: string): Promise<Uint8Array | null>;
  /** Creates or replaces a chunk, atomically and durably. */
  put(name: string, stored: Uint8Array): Promise<void>;
}

export interface RawStore extends AsyncDisposable {
  readonly name: string;
  /** The store's records, or null for the data directory, where chunks have no numbered names either. */
  readonly records: StoreRecords | null;
  /** The object store, or null for a directory. */
  readonly place: ObjectPlace | null;
  of(tenant: string): RawChunks;
}

/** Creates nothing. @throws Error, one line; NodeError */
export async function openRawStore({ chunks, access }: StoreAddress, dataDir: string): Promise<RawStore> {
  if (chunks === null || chunks.startsWith("/")) {
    return {
      name: chunks ?? dataDir,
      records: chunks === null ? null : directoryRecords(chunks),
      place: null,
      of: (tenant) => filesIn(new DataDirectory(dataDir, chunks).chunks(tenant), dataDir),
      [Symbol.asyncDispose]: async () => undefined,
    };
  }
  const place = await openPlace(chunks, access);
  const records = objectRecords(place, chunks);
  return { name: chunks, records, place, of: (tenant) => objectsIn(place, tenant), [Symbol.asyncDispose]: () => place.close() };
}

export function objectsIn(place: ObjectPlace, tenant: string): RawChunks {
  const objects = place.objects(tenant);
  return {
    async *list() {
      for await (const page of pagesOfParts((part) => objectPages(objects, part))) yield* page;
    },
    async get(name) {
      // One byte more, so that an overlong object fails its checksum.
      const part = await objects.get(name, 0, SEALED_CHUNK_MAX_BYTES + TRAILER_BYTES + 1);
      if (part?.release === undefined) return part?.bytes ?? null;
      const bytes = new Uint8Array(part.bytes);
      part.release();
      return bytes;
    },
    put: (name, stored) => objects.put(name, stored.subarray(0, -TRAILER_BYTES), stored.subarray(-TRAILER_BYTES)),
  };
}

function filesIn(root: string, dataDir: string): RawChunks {
  const files = new DirectoryStore(root);
  const owner = otherOwnerOf(dataDir);
  return {
    async *list() {
      for (let part = 0; part < CHUNK_PARTS; part++) yield* files.entries(Uint8Array.of(part).toHex());
    },
    get: (name) => files.get(`${name.slice(0, 2)}/${name}`),
    async put(name, stored) {
      const directory = join(root, name.slice(0, 2));
      if (!existsSync(directory)) createFor(directory, owner);
      const { bsize, blocks, bavail } = statfsSync(directory);
      if (bsize * bavail - stored.length < Math.min(RESERVE_BYTES, RESERVE_PART * bsize * blocks))
        throw new Error(`${root}: the disk is full; free some space, and run the same command again to resume`);
      await replaceFile(join(directory, name), async (temporary) => {
        // A killed run's leftover.
        await rm(temporary, { force: true });
        await using file = await open(temporary, "wx", 0o600);
        if (owner !== null) await file.chown(owner.uid, owner.gid);
        await file.writeFile(stored);
      });
    },
  };
}
