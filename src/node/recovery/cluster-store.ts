/** A cluster's chunk store, for commands that run while its nodes may not. */

import { readdirSync } from "node:fs";
import { join } from "node:path";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import { handOver, type Owner, type Scope } from "#common/process/hand-over.ts";
import { objectRecords } from "#node/chunks/objects/object-records.ts";
import { openPlace } from "#node/chunks/open-place.ts";
import type { StoredAccess } from "#node/chunks/place-file.ts";
import { directoryRecords, RECORDS, type StoreRecords } from "#node/chunks/store-records.ts";

/** Opens the records of the store that `chunks` names, as in the cluster's file. @throws Error, one line; NodeError */
export async function openRecords(chunks: string, access: StoredAccess): Promise<{ records: StoreRecords } & AsyncDisposable> {
  if (parseChunksPlace(chunks) === null) return { records: directoryRecords(chunks), [Symbol.asyncDispose]: async () => undefined };
  const place = await openPlace(chunks, access);
  return { records: objectRecords(place, chunks), [Symbol.asyncDispose]: () => place.close() };
}

/** Gives the nodes' user what root has created in a shared directory, and the directory itself unless it has other content. */
export function handOverShared(root: string, tenants: readonly string[], owner: Owner | null, scope: Scope): void {
  const own = new Set([RECORDS, "tmp", ...tenants]);
  const isAllOwn = readdirSync(root).every((name) => own.has(name) || name === "lost+found");
  for (const path of isAllOwn ? [`${root}/.`] : [...own].map((name) => join(root, name))) handOver(path, owner, scope);
}
