/** Implements `kiseki scrub`. */

import { resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { CacheDirectory } from "#client/cache/pool/cache-directory.ts";
import { type ScrubbedPool, scrub } from "#client/cache/pool/scrub.ts";
import { defaultCacheDir } from "#common/config/cache-dir.ts";
import { directoryTemplates, optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { parseSeconds } from "#common/config/syntax/units.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { becomeOwner, foreignOwnerOf, scrubInChild } from "./as-owner.ts";
import { clearDeadMountOf } from "./dead-mount.ts";
import { keptLimits, scrubKeptDirectories } from "./kept.ts";
import type { ScrubCommandOptions } from "./options.ts";
import { usersDefaults, usersDirectories } from "./users-directories.ts";

/** Each pass polls for dead processes, so a shorter interval would waste CPU. */
const WATCH_MIN_MS = 100;
const WATCH_MAX_MS = 86_400_000;
/** A wipe that takes longer shows its progress on a terminal. */
const PROGRESS_INTERVAL_MS = 500;

/** @throws CommandError if a pool cannot be wiped, a directory is refused, or the usage is invalid */
export async function scrubCommand(options: ScrubCommandOptions): Promise<void> {
  const intervalMs = options.watch === undefined ? null : watchIntervalMs(options.watch);
  const stop = intervalMs === null ? null : untilStopped();
  const limits = keptLimits(options);
  let failure: unknown = null;
  do {
    failure = await scrubDirectories(chosenDirectories(options), options);
    if (limits !== null)
      await scrubKeptDirectories(limits, options).catch((error: unknown) => {
        failure ??= error;
      });
    if (intervalMs === null) break;
    // The next pass may succeed.
    if (failure !== null) process.stderr.write(`kiseki: ${printable((failure as Error).message)}\n`);
    await pause(intervalMs, stop);
  } while (stop?.aborted !== true);
  if (failure !== null && intervalMs === null) throw failure;
}

function watchIntervalMs(text: string): number {
  const ms = parseSeconds(text);
  if (ms === null || ms < WATCH_MIN_MS || ms > WATCH_MAX_MS) {
    throw usageError(`--watch ${text}: expected a time from 0.1 seconds to a day, such as 60 or 500ms`);
  }
  return ms;
}

function chosenDirectories(options: ScrubCommandOptions): string[] {
  if (options.cacheDir) return [resolve(options.cacheDir)];
  if (options.cacheShared) return [];
  const configured = new GivenOptions(optionLayers()).require("cache_dir");
  const isRoot = process.geteuid?.() === 0;
  // systemd does not expand the variables in an EnvironmentFile.
  if (process.env.KISEKI_CACHE_DIR) return [...new Set([configured, ...(isRoot ? usersDirectories(configured) : [])])];
  const others = isRoot ? [...usersDefaults(), ...directoryTemplates("cache_dir").flatMap((template) => usersDirectories(template))] : [];
  // Pools from before config.toml named another directory are still in the default ones.
  return [...new Set([configured, defaultCacheDir(), ...others])];
}

/** Scrubs every directory, and returns the first failure. */
async function scrubDirectories(paths: readonly string[], options: ScrubCommandOptions): Promise<unknown> {
  let failure: unknown = null;
  for (const path of paths) {
    try {
      const owner = paths.length > 1 ? foreignOwnerOf(path) : undefined;
      if (owner !== undefined) await scrubInChild(path, ["--cache-dir", path, `--owner=${owner}`], options);
      else await scrubDirectory(path, options);
    } catch (error) {
      failure ??= error;
    }
  }
  return failure;
}

async function scrubDirectory(path: string, options: ScrubCommandOptions): Promise<void> {
  becomeOwner(path, options.owner);
  const directory = CacheDirectory.openExisting(path);
  using _handle = directory?.handle;
  const print = (pool: ScrubbedPool): void => {
    if (options.json !== true && pool.state !== "live") process.stdout.write(`${printable(poolLine(path, pool))}\n`);
  };
  const pools =
    directory === null
      ? []
      : await scrub(directory, { dryRun: options.dryRun, beforeWipe: clearDeadMountOf, onPool: print, onProgress: progressLine() });
  const count = (state: ScrubbedPool["state"]): number => pools.filter((pool) => pool.state === state).length;
  if (options.json === true) {
    const counts = { wiped: count("wiped"), dead: count("dead"), live: count("live"), failed: count("failed") };
    process.stdout.write(`${JSON.stringify({ cacheDir: path, dryRun: options.dryRun === true, ...counts, pools })}\n`);
  } else if (options.watch === undefined && pools.every((pool) => pool.state === "live")) {
    process.stdout.write(`${printable(path)}: nothing to scrub${pools.length === 0 ? "" : `, ${pools.length} in use`}\n`);
  }
  const failed = pools.find((pool) => pool.state === "failed");
  if (failed === undefined) return;
  const [fault] = failed.faults;
  throw new CommandError(
    ExitStatus.failure,
    `${count("failed")} of ${pools.length} pools in ${path} could not be wiped; the first: ${fault?.path}: ${fault?.reason}`,
  );
}

function poolLine(directory: string, { tenant, id, state, pid, files, bytes, faults }: ScrubbedPool): string {
  const whose = pid === null ? "" : ` of dead process ${pid}`;
  const what = `${directory}/${tenant}/${id}`;
  switch (state) {
    case "wiped":
      return `${what}: wiped ${counted(files, "file")} (${humanBytes(bytes)})${whose}`;
    case "dead":
      return `${what}: at most ${humanBytes(bytes)}${whose}`;
    case "failed":
      return `${what}: not wiped${faults[0] === undefined ? "" : ` (${faults[0].reason})`}`;
    case "live":
      return `${what}: in use`;
  }
}

/** How far the wipe of a pool is, on one line of a terminal. */
function progressLine(): (place: { id: string }, progress: { bytesDone: number; bytesTotal: number }) => void {
  let toldAt = performance.now();
  return ({ id }, { bytesDone, bytesTotal }) => {
    const now = performance.now();
    if (!process.stderr.isTTY || now - toldAt < PROGRESS_INTERVAL_MS) return;
    toldAt = now;
    // ECMA-48 EL erases the rest of a longer previous line.
    process.stderr.write(
      `\r${id}: ${humanBytes(bytesDone)} of ${humanBytes(bytesTotal)} overwritten\x1b[K${bytesDone >= bytesTotal ? "\n" : ""}`,
    );
  };
}

async function pause(ms: number, stop: AbortSignal | null): Promise<void> {
  // An abort rejects the promise, at once if `stop` is already aborted.
  await setTimeout(ms, undefined, stop === null ? {} : { signal: stop }).catch(() => undefined);
}
