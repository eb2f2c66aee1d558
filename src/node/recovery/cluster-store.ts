/** A cluster's chunk store, for commands that run while its nodes may not. */

import { readdirSync } from "node:fs";
import { join } from "node:path";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import { handOver, type Owner, type Scope } from "#common/process/hand-over.ts";
import type { ObjectPlace } from "#node/chunks/objects/object-place.ts";
import { objectRecords } from "#node/chunks/objects/object-records.ts";
import { ownerOf } from "#node/chunks/objects/owner-mark.ts";
import { openPlace } from "#node/chunks/open-place.ts";
import type { StoredAccess } from "#node/chunks/place-file.ts";
import { SharedDirectory } from "#node/chunks/shared-directory.ts";
import { type CandidateStore, directoryRecords, RECORDS, type StoreRecords } from "#node/chunks/store-records.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";

interface OpenedRecords extends AsyncDisposable {
  readonly records: StoreRecords;
  /** The object store, or null for a shared directory. */
  readonly place: ObjectPlace | null;
}

/** Opens the records of the store that `chunks` names, as in the cluster's file. @throws Error, one line; NodeError */
export async function openRecords(chunks: string, access: StoredAccess): Promise<OpenedRecords> {
  if (parseChunksPlace(chunks) === null)
    return { records: directoryRecords(chunks), place: null, [Symbol.asyncDispose]: async () => undefined };
  const place = await openPlace(chunks, access);
  return { records: objectRecords(place, chunks), place, [Symbol.asyncDispose]: () => place.close() };
}

/** Opens the store that a cluster file names. @throws Error, one line; NodeError */
export async function openCandidate({ chunks, cluster }: ClusterFile, access: StoredAccess): Promise<CandidateStore & AsyncDisposable> {
  const store = await openRecords(chunks, access);
  try {
    const namesCluster = store.place === null ? new SharedDirectory(chunks, cluster).isMarked : (await ownerOf(store.place)) === cluster;
    return { ...store, namesCluster };
  } catch (error) {
    await store[Symbol.asyncDispose]();
    throw error;
  }
}

/** Gives the nodes' user what root has created in a shared directory, and the directory itself unless it has other content. */
export function handOverShared(root: string, tenants: readonly string[], owner: Owner | null, scope: Scope): void {
  const own = new Set([RECORDS, "tmp", ...tenants]);
  const isAllOwn = readdirSync(root).every((name) => own.has(name) || name === "lost+found");
  for (const path of isAllOwn ? [`${root}/.`] : [...own].map((name) => join(root, name))) handOver(path, owner, scope);
}
