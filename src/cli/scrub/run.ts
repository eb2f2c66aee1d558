/** Implements `kiseki scrub`. */

import { existsSync, lstatSync } from "node:fs";
import { join, resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { KeptDirectory } from "#client/cache/kept/kept-directory.ts";
import { ownDirectories } from "#client/cache/kept/own-directories.ts";
import { CacheDirectory, KEPT_BUILD } from "#client/cache/pool/cache-directory.ts";
import { type ScrubbedPool, scrub } from "#client/cache/pool/scrub.ts";
import { defaultCacheDir } from "#common/config/cache-dir.ts";
import { cacheDirTemplates, optionLayers } from "#common/config/config-file.ts";
import { GivenOptions, KEPT_TTL_MS } from "#common/config/mount-config.ts";
import { parseSeconds, parseSize } from "#common/config/syntax/units.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { ownCommand } from "#common/process/lifecycle/own-command.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { counted, humanBytes } from "../shared/output/quantities.ts";
import { clearDeadMountOf } from "./dead-mount.ts";
import { type KeptLimits, scrubKept } from "./kept.ts";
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
    throw new CommandError(ExitStatus.usage, `--watch ${text}: expected a time from 0.1 seconds to a day, such as 60 or 500ms`);
  }
  return ms;
}

/** @throws CommandError, ConfigError */
function keptLimits({ cacheDir, cacheShared, cacheSharedTtl, makeSpace }: ScrubCommandOptions): KeptLimits | null {
  if (cacheDir && !cacheShared && cacheSharedTtl === undefined && makeSpace === undefined) return null;
  const typed =
    cacheSharedTtl === undefined ? [] : [{ name: "cache_shared_ttl", text: cacheSharedTtl, source: "--cache-shared-ttl" } as const];
  const wantedBytes = makeSpace === undefined ? 0 : parseSize(makeSpace);
  if (wantedBytes === null) throw new CommandError(ExitStatus.usage, `--make-space ${makeSpace}: expected a size, such as 500G`);
  return { ttlMs: new GivenOptions(optionLayers(typed)).read("cache_shared_ttl") ?? KEPT_TTL_MS, wantedBytes };
}

async function scrubKeptDirectories(limits: KeptLimits | null, options: ScrubCommandOptions): Promise<void> {
  if (limits === null) return;
  if (!options.cacheShared) {
    for await (const own of ownDirectories(new GivenOptions(optionLayers()).path("cache_shared"))) await scrubKept(own, limits, options);
    return;
  }
  const path = resolve(options.cacheShared);
  becomeOwner(path);
  using directory = await KeptDirectory.existing(path);
  if (directory !== null) await scrubKept(directory, limits, options);
  else if (existsSync(join(path, KEPT_BUILD)))
    throw new CommandError(ExitStatus.failure, `cache_shared ${path}: is not yours, or others can change it; run the command as its owner`);
  else if (options.json !== true && options.watch === undefined) process.stdout.write(`${printable(path)}: nothing to scrub\n`);
}

function chosenDirectories(options: ScrubCommandOptions): string[] {
  if (options.cacheDir) return [resolve(options.cacheDir)];
  if (options.cacheShared) return [];
  const configured = new GivenOptions(optionLayers()).require("cache_dir");
  const isRoot = process.geteuid?.() === 0;
  // systemd does not expand the variables in an EnvironmentFile.
  if (process.env.KISEKI_CACHE_DIR) return [...new Set([configured, ...(isRoot ? usersDirectories(configured) : [])])];
  const others = isRoot ? [...usersDefaults(), ...cacheDirTemplates().flatMap(usersDirectories)] : [];
  // Pools from before config.toml named another directory are still in the default ones.
  return [...new Set([configured, defaultCacheDir(), ...others])];
}

/** Scrubs every directory, and returns the first failure. */
async function scrubDirectories(paths: readonly string[], options: ScrubCommandOptions): Promise<unknown> {
  let failure: unknown = null;
  for (const path of paths) {
    try {
      if (paths.length > 1 && isForeign(path)) await scrubInChild(path, options);
      else await scrubDirectory(path, options);
    } catch (error) {
      failure ??= error;
    }
  }
  return failure;
}

function isForeign(path: string): boolean {
  const stat = lstatSync(path, { throwIfNoEntry: false });
  return process.geteuid?.() === 0 && stat?.isDirectory() === true && stat.uid !== 0;
}

/** setuid is irreversible, so each user's directory gets its own child process, which prints its own output. */
async function scrubInChild(path: string, { dryRun, json }: ScrubCommandOptions): Promise<void> {
  const flags = [...(dryRun === true ? ["--dry-run"] : []), ...(json === true ? ["--json"] : [])];
  const child = Bun.spawn([...ownCommand(), "scrub", "--cache-dir", path, ...flags], {
    stdin: "ignore",
    stdout: "inherit",
    stderr: "inherit",
  });
  if ((await child.exited) !== 0) throw new CommandError(ExitStatus.failure, `${path}: could not be scrubbed`);
}

/** In another user's directory, root acts as that user, so that a planted link cannot redirect it. */
function becomeOwner(path: string): void {
  if (!isForeign(path)) return;
  const { uid, gid } = lstatSync(path);
  process.setgroups?.([]);
  process.setgid?.(gid);
  process.setuid?.(uid);
}

async function scrubDirectory(path: string, options: ScrubCommandOptions): Promise<void> {
  becomeOwner(path);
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
