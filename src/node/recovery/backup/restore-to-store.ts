/** Restores a backup's chunks into an object store, which then belongs to the restored directory. */
import { rmSync, statSync } from "node:fs";
import { PLAIN_NAMES } from "#node/chunks/chunk-names.ts";
import { type StoredAccess, writePlace } from "#node/chunks/place-file.ts";
import { StoreClaim } from "#node/chunks/store-claim.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { DirectoryTimeline } from "#node/datadir/directory-timeline.ts";
import { CopyJournal, moveDirectory } from "../move/copy-journal.ts";
import { JournaledTarget } from "../move/journaled-target.ts";
import { openRawStore } from "../move/raw-store.ts";
import { requireReservation, reserve } from "../move/target-store.ts";
import type { Point } from "./point.ts";

export interface ObjectStoreAddress {
  readonly chunks: string;
  readonly access: StoredAccess;
}

export interface RestoredStore extends AsyncDisposable {
  openTarget(tenant: string, stop: AbortSignal): Promise<JournaledTarget>;
  /** Call when the directory has all its files. */
  finish(): Promise<void>;
}

/** The directory is marked as `restoring`. @throws Error, one line; NodeError */
export async function openRestoredStore(
  address: ObjectStoreAddress,
  directory: DataDirectory,
  { cluster, tenants }: Point,
): Promise<RestoredStore> {
  const dataDir = directory.path;
  await using opening = new AsyncDisposableStack();
  const target = opening.use(await openRawStore(address, dataDir));
  const timeline = new DirectoryTimeline(directory);
  const { ino, birthtimeMs } = statSync(directory.restoring);
  const applicant = { cluster, dataDir, tenants, timeline, home: `restore ${ino} ${birthtimeMs}`, source: null, command: "kiseki restore" };
  const reservation = await reserve(target, applicant);
  const journal = opening.use(new CopyJournal(dataDir, reservation));
  const opened = opening.move();
  return {
    openTarget: (tenant, stop) => JournaledTarget.open(tenant, { chunks: target.of(tenant), names: PLAIN_NAMES }, journal, stop),
    async finish() {
      await requireReservation(target, reservation);
      if (target.records !== null) await new StoreClaim(target.records, timeline).establish();
      await writePlace(directory.chunksPlace, { ...address.access, chunks: address.chunks, cluster });
      journal[Symbol.dispose]();
      rmSync(moveDirectory(dataDir), { recursive: true, force: true });
    },
    [Symbol.asyncDispose]: () => opened.disposeAsync(),
  };
}
