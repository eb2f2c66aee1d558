/** Implements `kiseki backup`. */

import { mkdirSync } from "node:fs";
import { resolve } from "node:path";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { VERSION } from "#common/version.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { clusterSource } from "#node/recovery/backup/cluster-snapshot.ts";
import { type BackupJob, createBackup, directorySource } from "#node/recovery/backup/create-backup.ts";
import { DirectoryStore } from "#node/recovery/backup/directory-store.ts";
import { lockFile } from "#node/recovery/lock-file.ts";
import { fileOf, withEtcdErrors } from "../shared/connect/cluster-file.ts";
import { explainingInterruption } from "../shared/output/interruption.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { counted, humanBytes, humanCount } from "../shared/output/quantities.ts";
import { retryAfterFailover } from "./failover.ts";
import type { BackupOptions } from "./options.ts";
import { requireOutsideOwnMounts } from "./own-mount.ts";
import { openPlace, withClusterAccess, workDirectory } from "./place.ts";

const KEEP_MAX = 10_000;
/** Each retry pauses garbage collection again. */
const RETRIES_MAX = 100;

/** Backups to different buckets share one work directory. */
function lockWork({ path, backupWork }: DataDirectory): Disposable {
  mkdirSync(path, { recursive: true, mode: 0o700 });
  return lockFile(`${backupWork}.lock`, `${path}: another backup of this data directory is running`);
}

/** @throws CommandError, NodeError, and system errors */
export async function backupCommand(options: BackupOptions): Promise<void> {
  const { dataDir, to, keep, retries = "0", json } = options;
  const count = keep === undefined ? null : Number(keep);
  if (count !== null && (!Number.isInteger(count) || count < 1 || count > KEEP_MAX)) {
    throw usageError(`--keep ${keep}: expected a number of backups, 1 or more`);
  }
  if (!/^\d+$/.test(retries) || Number(retries) > RETRIES_MAX)
    throw usageError(`--retries ${retries}: expected a number from 0 to ${RETRIES_MAX}`);
  const directory = resolve(dataDir);
  const file = options.cluster === undefined ? null : fileOf({ cluster: options.cluster });
  const source = file === null ? directorySource(directory) : clusterSource(file, new DataDirectory(directory));
  // A backup contains the tenants' wrapped keys.
  process.umask(0o077);
  const place = await openPlace("--to", to, file?.chunks.startsWith("s3:") ? withClusterAccess(options, file.access) : options);
  if (place.store instanceof DirectoryStore) await requireOutsideOwnMounts(place.name, new DataDirectory(directory), file);
  using _work = place.store instanceof DirectoryStore ? null : lockWork(new DataDirectory(directory));
  const stop = untilStopped();
  using line = new ProgressLine("backup", json === true);
  const job: BackupJob = {
    source,
    store: place.store,
    workDirectory: workDirectory(place, directory),
    version: VERSION,
    keep: count,
    force: options.force === true,
    verify: options.verify === true,
    stop,
    onProgress: ({ chunks, chunksDone, newChunks, newBytes }) =>
      line.show(
        chunksDone,
        chunks,
        () => `${humanCount(chunksDone)} of ${counted(chunks, "chunk")}, ${humanCount(newChunks)} new (${humanBytes(newBytes)})`,
      ),
    onCorruption: (corruption) => void process.stderr.write(`kiseki: ${corruption}\n`),
  };
  const attempt = (): ReturnType<typeof createBackup> => createBackup(job);
  const running = file === null ? attempt() : withEtcdErrors(file, () => retryAfterFailover(file, Number(retries), stop, attempt));
  const report = await explainingInterruption(running, stop);
  line[Symbol.dispose]();
  if (json === true) process.stdout.write(`${JSON.stringify(report)}\n`);
  else {
    const { name, namespaces, chunks, newChunks, newBytes, kept, pruned, prunedUnfinished } = report;
    process.stdout.write(
      `kiseki: backup ${name}: ${counted(namespaces, "namespace")}, ${counted(chunks, "chunk")}, of these ${humanCount(newChunks)} new (${humanBytes(newBytes)}); ${counted(kept, "backup")} in ${place.name}\n`,
    );
    for (const deleted of pruned) process.stdout.write(`kiseki: deleted backup ${deleted}\n`);
    for (const deleted of prunedUnfinished) process.stdout.write(`kiseki: deleted unfinished backup ${deleted}\n`);
  }
  if (report.damages > 0) {
    throw new CommandError(
      ExitStatus.failure,
      `${dataDir}: ${counted(report.damages, "corrupt item")}, listed above; everything else was backed up`,
    );
  }
}
