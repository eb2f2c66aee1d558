/**
 * The default log of a background mount: /mnt/data logs to mnt-data.log. Each job may have another mountpoint, so the logs of `kiseki run`
 * have their own suffix, by which later jobs delete them.
 */
import { lstatSync, readdirSync, rmSync } from "node:fs";
import { readFile, rm, stat } from "node:fs/promises";
import { hostname } from "node:os";
import { dirname, join } from "node:path";
import { withTimeout } from "#common/async/timeout.ts";
import type { MountConfig } from "#common/config/mount-config.ts";
import { DAY_MS } from "#common/config/syntax/units.ts";
import { NO_LOG, usualLogFile, writableLogFile } from "#common/process/lifecycle/default-log.ts";
import { passedDeviceOf } from "#common/process/lifecycle/passed-device.ts";
import { runtimeDirectory } from "#common/process/lifecycle/runtime-file.ts";
import { PathPlaces } from "#common/process/system/path-places.ts";
import { MIB } from "#common/protocol/limits.ts";

const JOB_SUFFIX = ".job.log";
/** A user has this long to look into a failed job. */
const LOG_TTL_MS = 7 * DAY_MS;
/** Beyond this many logs, the older ones stay only for a day. */
const LOGS_MAX = 100;
/** A home directory that hangs delays the end of a job by at most this. */
const DELETE_TIMEOUT_MS = 2_000;
/** A larger log is not read to find out whether it is uneventful. */
const UNEVENTFUL_MAX_BYTES = MIB;
/** How pino begins a line of the level "info": with its time, its process and its host. */
const INFO_LINE = /^\{"level":30,"time":"([^"]*)","pid":(\d+),"hostname":"([^"]*)"/;

function stemOf(mountpoint: string): string {
  return passedDeviceOf(mountpoint) === null ? mountpoint.replace(/^\//, "").replaceAll("/", "-") || "root" : "dev-fd";
}

export function logFileOf({ logFile, mountpoint, heldBy, replaces }: MountConfig & { readonly replaces: string | null }): string {
  if (logFile !== null) return logFile;
  const name = stemOf(mountpoint) + (heldBy === undefined ? ".log" : JOB_SUFFIX);
  const usual = usualLogFile(name);
  if (usual !== null) {
    const place = new PathPlaces(mountpoint).of(usual, replaces === null);
    // paths/own-paths.ts refuses a log inside the mount. A live upgrade must not wait for a remote one.
    if (place === "inside" || (place === "remote" && replaces !== null)) return usual;
  }
  const path = writableLogFile(name);
  if (heldBy !== undefined && replaces === null && path !== NO_LOG) deleteOldJobLogs(dirname(path));
  return path;
}

function deleteOldJobLogs(directory: string): void {
  try {
    const paths = readdirSync(directory).flatMap((name) => (name.endsWith(JOB_SUFFIX) ? join(directory, name) : []));
    const logs = paths.map((path) => ({ path, ageMs: Date.now() - (lstatSync(path, { throwIfNoEntry: false })?.mtimeMs ?? Date.now()) }));
    for (const [rank, { path, ageMs }] of logs.sort((a, b) => a.ageMs - b.ageMs).entries()) {
      if (ageMs > (rank < LOGS_MAX ? LOG_TTL_MS : DAY_MS)) rmSync(path, { force: true });
    }
  } catch {
    // The next job tries again.
  }
}

/** Identifies the lines of one job's mount. */
interface LogWriter {
  /** The mount process, or null if it is unknown. */
  readonly pid: number | null;
  /** The start of the job. A container's jobs can all have the same pid. */
  readonly startedAt: Date;
}

function isInfoOf({ pid, startedAt }: LogWriter, line: string): boolean {
  const [, time = "", linePid, host] = INFO_LINE.exec(line) ?? [];
  return Number(linePid) === pid && host === hostname() && new Date(time) >= startedAt;
}

/**
 * Deletes the default log of a job that has succeeded, unless it has warnings, errors or debug lines. A log with lines of another process
 * stays too: an earlier job, or a task on another machine with the same home directory, may have failed. Never rejects.
 */
export async function deleteUneventfulJobLog(mountpoint: string, writer: LogWriter): Promise<void> {
  const name = stemOf(mountpoint) + JOB_SUFFIX;
  const paths = [usualLogFile(name), join(runtimeDirectory(), name)].filter((path) => path !== null);
  const deletions = paths.map(async (path) => {
    if ((await stat(path)).size > UNEVENTFUL_MAX_BYTES) return;
    const lines = (await readFile(path, "utf8")).split("\n");
    if (lines.every((line) => line === "" || isInfoOf(writer, line))) await rm(path);
  });
  await withTimeout(Promise.allSettled(deletions), DELETE_TIMEOUT_MS);
}
