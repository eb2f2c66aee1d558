/** Whether an import may use the cluster's chunk store, and how the store's claim passes to the cluster. */

import { existsSync } from "node:fs";
import { join } from "node:path";
import { createFor, otherOwnerOf } from "#common/process/hand-over.ts";
import { readPlace } from "#node/chunks/place-file.ts";
import { SharedDirectory } from "#node/chunks/shared-directory.ts";
import { readClaim, StoreClaim } from "#node/chunks/store-claim.ts";
import type { CandidateStore, StoreRecords } from "#node/chunks/store-records.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { EtcdTimeline, type TimelineEtcd } from "#node/cluster/witness/etcd-timeline.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { DirectoryTimeline } from "#node/datadir/directory-timeline.ts";
import { openRecords } from "./cluster-store.ts";
import { StoreElection } from "./store-election.ts";

/** No node's name begins with an underscore. */
const WRITER = "_import";

async function holds(directory: DataDirectory, records: StoreRecords): Promise<boolean> {
  const claim = new StoreClaim(records, new DirectoryTimeline(directory));
  return (await claim.admit({ isEmpty: false, isRestored: existsSync(directory.restored) })).kind === "holder";
}

/** Whether these are the records of the directory's own object store. Another service may have a bucket or pool of the same name. */
export async function usesStore(directory: DataDirectory, records: StoreRecords): Promise<boolean> {
  if (readPlace(directory.chunksPlace)?.chunks.replace(/\/$/, "") !== records.name.replace(/\/$/, "")) return false;
  return (await readClaim(records)) !== null || (await records.wasUsedUnclaimed());
}

interface ClaimingImport {
  readonly file: ClusterFile;
  readonly isRestored: boolean;
  readonly isThere: boolean;
}

/**
 * Runs before any chunk is copied. `isRestored`: the operator says that the store was the original's, so the cluster becomes its guest.
 * @returns a function to call once the chunks are in the store @throws Error, one line; GrpcError, NodeError
 */
export async function admitImport(
  { file, isRestored, isThere }: ClaimingImport,
  directory: DataDirectory,
  etcd: TimelineEtcd,
  candidate: CandidateStore,
): Promise<() => Promise<void>> {
  const { records } = candidate;
  const timeline = new EtcdTimeline(etcd, file, WRITER, null);
  await timeline.requireLatestMove();
  const election = new StoreElection(timeline, candidate, "kiseki cluster import");
  await election.check();
  const claim = new StoreClaim(records, timeline);
  const own = readPlace(directory.chunksPlace);
  // Until the import is certain to finish, the single node must be able to start again.
  if (isThere && (await holds(directory, records)))
    return async () => {
      await election.settle();
      await claim.joinTerm();
      await claim.take();
    };
  // Placed tenants stay in their stores, whichever main store the cluster has.
  if (own !== null && !isThere && existsSync(directory.stores)) {
    await using store = await openRecords(own.chunks, own);
    if (!(await holds(directory, store.records))) {
      if (!isRestored)
        throw new Error(`${directory.path}: is a copy, and shares its placed tenants' stores with the original; give --restored`);
      await timeline.setGuest(true);
    }
  }
  const isDirectory = file.chunks.startsWith("/");
  if (isDirectory) {
    await new SharedDirectory(file.chunks, file.cluster).requireFree();
    createFor(file.chunks, otherOwnerOf(directory.path));
  }
  // An interrupted import has used the store, and has told etcd nothing.
  const isEmpty = (await timeline.isEmpty()) && !existsSync(join(directory.path, "import"));
  const admission = await claim.admit({ isEmpty, isRestored: isRestored && isEmpty });
  if (admission.kind === "foreign")
    throw new Error(
      `${admission.reason}; nothing was imported: give the new cluster another --chunks, or --restored if it replaces the original`,
    );
  const take = async (): Promise<void> => {
    // A guest leaves the mark to its first node, so that a recovery on a wrong store does not bind the cluster to that store.
    if (admission.kind !== "holder") return void (await election.check());
    await election.settle();
    await claim.advance();
    await claim.publish();
  };
  // A directory has no other mark of its cluster. An object store of another certificate authority is refused by the copy, and must not be claimed.
  if (isDirectory) await take();
  return take;
}
