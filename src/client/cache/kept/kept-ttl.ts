/**
 * How long an unused kept pool stays. Jobs differ in their cache_shared_ttl, and root's scrub knows none of them. So each job records its
 * setting in the pools that it stages or uses, as an empty file, and the longest counts:
 *
 *     ttl.<ms>     a time that the job was given
 *     ttl.site     the job had the time of the site's config.toml, or the default. A later change of those applies to the pool
 *
 * A pool of 0.10.0 or earlier has no such file. 0.10.0 recorded the last time that was given for a directory, in the link build/ttl.
 */
import { readdir, readlink, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { maxOf } from "#common/arrays.ts";
import { codeOf } from "#common/code-of.ts";
import { ConfigError } from "#common/config/config-error.ts";
import { configuredOption } from "#common/config/config-file.ts";
import { SITE_DIRECTORY } from "#common/config/credentials-path.ts";
import { GivenOptions, KEPT_TTL_MS } from "#common/config/mount-config.ts";
import type { KeptDirectory } from "./kept-directory.ts";

const PREFIX = "ttl.";
const SITE = "site" as const;
const RECORD_PATTERN = /^ttl\.(\d+|site)$/;
const DIRECTORY_LINK = "ttl";

/** cache_shared_ttl, as one process has it. */
export interface KeptTtl {
  readonly ms: number;
  /** False for the default and for the site's config.toml. */
  readonly isGiven: boolean;
  /** The time of the site's config.toml, or the default. */
  readonly siteMs: number;
}

/** The cache_shared_ttl of the config.toml in a directory; null if it has none, infinite if it is unreadable. */
export function configuredTtlMs(directory: string): number | null {
  try {
    return new GivenOptions([configuredOption("cache_shared_ttl", [directory])]).read("cache_shared_ttl");
  } catch (error) {
    if (error instanceof ConfigError) return Number.POSITIVE_INFINITY;
    throw error;
  }
}

/** `configuredMs` is the process's cache_shared_ttl, or null for the default. */
export function keptTtl(configuredMs: number | null, isGiven: boolean): KeptTtl {
  const ms = configuredMs ?? KEPT_TTL_MS;
  return { ms, isGiven, siteMs: isGiven ? (configuredTtlMs(SITE_DIRECTORY) ?? KEPT_TTL_MS) : ms };
}

/** A time in milliseconds, or SITE. */
type Recorded = number | typeof SITE;

async function recordsIn(poolPath: string): Promise<Recorded[]> {
  const names = await readdir(poolPath).catch((error: unknown) => (codeOf(error) === "ENOENT" ? [] : Promise.reject(error)));
  return names.flatMap((name) => RECORD_PATTERN.exec(name)?.[1] ?? []).map((text) => (text === SITE ? SITE : Number(text)));
}

async function linkedTtlMs({ build }: KeptDirectory): Promise<number | null> {
  const text = await readlink(join(build.path, DIRECTORY_LINK)).catch((error: unknown) =>
    codeOf(error) === "ENOENT" ? "" : Promise.reject(error),
  );
  return /^\d+$/.test(text) ? Number(text) : null;
}

/** The settings that a pool was staged or used with. It is empty if they are unknown. */
async function settingsOf(directory: KeptDirectory, poolPath: string): Promise<Recorded[]> {
  const records = await recordsIn(poolPath);
  if (records.length > 0) return records;
  const linkedMs = await linkedTtlMs(directory);
  // A shorter time than the site's may have been that of another pool's job.
  return linkedMs === null ? [] : [linkedMs, SITE];
}

async function record(poolPath: string, setting: Recorded): Promise<void> {
  await writeFile(join(poolPath, `${PREFIX}${setting}`), "", { mode: 0o600 });
}

const settingOf = ({ ms, isGiven }: KeptTtl): Recorded => (isGiven ? Math.round(ms) : SITE);

/** Call it for a pool that is being staged. @throws a system error */
export function recordFirstTtl(poolPath: string, ttl: KeptTtl): Promise<void> {
  return record(poolPath, settingOf(ttl));
}

/** Makes a pool stay for at least this time after each use. @throws a system error */
export async function extendTtl(directory: KeptDirectory, poolPath: string, ttl: KeptTtl): Promise<void> {
  const [known, own] = [await settingsOf(directory, poolPath), settingOf(ttl)];
  const covers = (setting: Recorded): boolean => setting === own || (setting !== SITE && own !== SITE && setting > own);
  // The link is no record, because a job of 0.10.0 can lower it.
  if ((await recordsIn(poolPath)).some(covers)) return;
  // A first record hides the directory's link, and must not shorten the time of a pool of an earlier release.
  for (const setting of new Set<Recorded>([...(known.length === 0 ? [SITE] : known), own])) await record(poolPath, setting);
}

/**
 * The longest time that a pool was staged or used with, or null if that is unknown.
 * @param siteMs the time of the site's config.toml, or the default
 */
export async function recordedTtlMs(directory: KeptDirectory, poolPath: string, siteMs: number): Promise<number | null> {
  const settings = await settingsOf(directory, poolPath);
  return settings.length === 0 ? null : maxOf(settings.map((setting) => (setting === SITE ? siteMs : setting)));
}

/** The time after which a job with this setting deletes an unused pool, which may be another job's. */
export async function ttlForJobMs(directory: KeptDirectory, poolPath: string, { ms, isGiven, siteMs }: KeptTtl): Promise<number> {
  const recordedMs = (await recordedTtlMs(directory, poolPath, siteMs)) ?? siteMs;
  return isGiven ? Math.max(ms, recordedMs) : recordedMs;
}
