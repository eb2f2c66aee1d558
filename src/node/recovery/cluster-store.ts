/** A cluster's chunk store, for commands that run while its nodes may not. */
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import { objectRecords } from "#node/chunks/objects/object-records.ts";
import { openPlace } from "#node/chunks/open-place.ts";
import type { StoredAccess } from "#node/chunks/place-file.ts";
import { directoryRecords, type StoreRecords } from "#node/chunks/store-records.ts";

/** `chunks`: as in the cluster's file. @throws Error, one line; NodeError */
export async function openRecords(chunks: string, access: StoredAccess): Promise<{ records: StoreRecords } & AsyncDisposable> {
  if (parseChunksPlace(chunks) === null) return { records: directoryRecords(chunks), [Symbol.asyncDispose]: async () => undefined };
  const place = await openPlace(chunks, access);
  return { records: objectRecords(place, chunks), [Symbol.asyncDispose]: () => place.close() };
}
