/** The part of `kiseki scrub` that deletes kept pools. */
import { existsSync } from "node:fs";
import { join, resolve } from "node:path";
import { evict, expire, isDue, type TtlOf } from "#client/cache/kept/kept-deletion.ts";
import { KeptDirectory, type KeptEntry } from "#client/cache/kept/kept-directory.ts";
import { extendTtl, type KeptTtl, keptTtl, ttlForJobMs } from "#client/cache/kept/kept-ttl.ts";
import { ownDirectories } from "#client/cache/kept/own-directories.ts";
import { KEPT_BUILD } from "#client/cache/pool/cache-directory.ts";
import { writableBytesAt } from "#client/cache/pool/space.ts";
import { pushAll } from "#common/arrays.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions } from "#common/config/mount-config.ts";
import { parseSize } from "#common/config/syntax/units.ts";
import { discard } from "#common/discard.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { keptOriginText, keptPoolJson } from "../shared/output/kept-pools.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import { becomeOwner, scrubInChild } from "./as-owner.ts";
import type { ScrubCommandOptions } from "./options.ts";
import { usersKeptDirectories } from "./users-directories.ts";
import { ttlForRoot } from "./users-ttl.ts";

/** A user's directory must not stop root's timer. The next scrub continues a deletion that has taken longer. */
const CHILD_TIMEOUT_MS = 120_000;

export interface KeptLimits {
  readonly ttl: KeptTtl;
  /** The size of --make-space, or 0. */
  readonly wantedBytes: number;
}

/** Returns null if the command is only about a cache_dir. @throws CommandError, ConfigError */
export function keptLimits({ cacheDir, cacheShared, cacheSharedTtl, makeSpace }: ScrubCommandOptions): KeptLimits | null {
  if (cacheDir && !cacheShared && cacheSharedTtl === undefined && makeSpace === undefined) return null;
  const typed =
    cacheSharedTtl === undefined ? [] : [{ name: "cache_shared_ttl", text: cacheSharedTtl, source: "--cache-shared-ttl" } as const];
  const wantedBytes = makeSpace === undefined ? 0 : parseSize(makeSpace);
  if (wantedBytes === null) throw usageError(`--make-space ${makeSpace}: expected a size, such as 500G`);
  const given = new GivenOptions(optionLayers(typed));
  return { ttl: keptTtl(given.read("cache_shared_ttl"), given.isOwn("cache_shared_ttl")), wantedBytes };
}

/** @throws CommandError */
export async function scrubKeptDirectories(limits: KeptLimits, options: ScrubCommandOptions): Promise<void> {
  if (options.cacheShared) return await scrubNamed(resolve(options.cacheShared), limits, options);
  using opened = new DisposableStack();
  for (const own of await ownDirectories(new GivenOptions(optionLayers()).path("cache_shared"), opened))
    await scrubKept(own, limits, options, false);
  if (process.geteuid?.() !== 0) return;
  const { cacheSharedTtl, makeSpace } = options;
  const flags = [
    ...(cacheSharedTtl === undefined ? [] : [`--cache-shared-ttl=${cacheSharedTtl}`]),
    ...(makeSpace === undefined ? [] : [`--make-space=${makeSpace}`]),
  ];
  const failures: unknown[] = [];
  for (const { path, owner } of usersKeptDirectories())
    await scrubInChild(path, ["--cache-shared", path, `--owner=${owner}`, ...flags], options, CHILD_TIMEOUT_MS).catch((error: unknown) =>
      failures.push(error),
    );
  if (failures.length > 0) throw failures[0];
}

async function scrubNamed(path: string, limits: KeptLimits, options: ScrubCommandOptions): Promise<void> {
  const isForUser = becomeOwner(path, options.owner);
  using directory = await KeptDirectory.existing(path);
  if (directory !== null) await scrubKept(directory, limits, options, isForUser);
  else if (options.owner !== undefined) return;
  else if (existsSync(join(path, KEPT_BUILD)))
    throw new CommandError(
      ExitStatus.failure,
      `cache_shared ${path}: is not yours, others can change it, or it has other files; name a directory of kept pools, as its owner`,
    );
  else if (options.json !== true && options.watch === undefined) process.stdout.write(`${printable(path)}: nothing to scrub\n`);
}

/** `isForUser`: root has become the directory's owner. */
async function scrubKept(
  directory: KeptDirectory,
  { ttl, wantedBytes }: KeptLimits,
  options: ScrubCommandOptions,
  isForUser: boolean,
): Promise<void> {
  const dryRun = options.dryRun === true;
  const hasFlag = options.cacheSharedTtl !== undefined;
  const ownTtl: TtlOf = async ({ path }) => (ttl.isGiven ? ttl.ms : await ttlForJobMs(directory, path, ttl));
  const ttlOf = isForUser && !hasFlag ? ttlForRoot(directory, Math.max(ttl.ms, ttl.siteMs)) : ownTtl;
  const pools: KeptEntry[] = dryRun ? [] : await expire(directory, ttlOf);
  if (dryRun) for (const entry of await directory.list()) if (await isDue(entry, ttlOf)) pools.push(entry);
  // A longer time in Slurm's settings must reach root's timer before a pool's next job. The flag holds for one command.
  if (ttl.isGiven && !(hasFlag || isForUser || dryRun))
    for (const { path } of await directory.list()) await extendTtl(directory, path, ttl).catch(discard);
  const missingBytes = wantedBytes === 0 ? 0 : wantedBytes - (await writableBytesAt(directory.path));
  if (missingBytes > 0) pushAll(pools, await evict(directory, missingBytes));
  const line = (entry: KeptEntry): string =>
    `${printable(entry.path)}: ${dryRun ? "would delete" : "deleted"} ${humanBytes(entry.bytes)} of ${keptOriginText(entry)}\n`;
  if (options.json === true)
    process.stdout.write(`${JSON.stringify({ cacheShared: directory.path, dryRun, pools: pools.map(keptPoolJson) })}\n`);
  else if (pools.length > 0) process.stdout.write(pools.map(line).join(""));
  else if (options.watch === undefined) process.stdout.write(`${printable(directory.path)}: nothing to scrub\n`);
}
