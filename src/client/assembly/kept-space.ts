/** Gives a mount's disk cache the space of its user's unused kept pools. */
import { readdir, stat } from "node:fs/promises";
import { KEPT_ID_PATTERN } from "#client/cache/kept/kept-directory.ts";
import { knownPaths } from "#client/cache/kept/own-directories.ts";
import { writableBytesAt } from "#client/cache/pool/space.ts";
import { KEPT_TTL_MAX_MS } from "#common/config/mount-config.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";
import type { ClientJob } from "./client-job.ts";

/** The pause after an attempt that has deleted nothing. A full cache asks every few seconds, and each attempt costs a process. */
const RETRY_MS = 30_000;

/**
 * Returns a function that frees `bytes` on the filesystem of a pool, and resolves to whether it has deleted a kept pool. It runs
 * `kiseki scrub`, because an eviction makes calls that would block the request loop on a hung disk.
 */
export function keptPoolEvictor({ config, log }: ClientJob, poolPath: string): (bytes: number) => Promise<boolean> {
  let retryAtMs = 0;
  return async (bytes) => {
    if (bytes <= 0 || performance.now() < retryAtMs) return false;
    const { dev } = await stat(poolPath);
    for (const path of await knownPaths(config.cacheShared ?? null)) {
      if (!(await hasOwnPools(path, dev))) continue;
      const pools = await makeSpace(path, Math.max(1, bytes + (await writableBytesAt(poolPath))));
      retryAtMs = pools === 0 ? performance.now() + RETRY_MS : 0;
      if (pools === 0) continue;
      log.info({ pools }, "deleted unused kept pools for their space");
      return true;
    }
    return false;
  };
}

async function hasOwnPools(path: string, dev: number): Promise<boolean> {
  // The directory is missing until the first staging.
  const found = await stat(path).catch(() => null);
  if (found?.dev !== dev || found.uid !== process.geteuid?.()) return false;
  return (await readdir(path, { withFileTypes: true })).some((entry) => entry.isDirectory() && KEPT_ID_PATTERN.test(entry.name));
}

/** Resolves to the number of deleted pools. */
async function makeSpace(path: string, bytes: number): Promise<number> {
  const { command, argv0 } = sameProgram();
  // The command would otherwise apply this job's cache_shared_ttl to the pools of all jobs.
  const words = [`--cache-shared=${path}`, `--make-space=${bytes}`, `--cache-shared-ttl=${KEPT_TTL_MAX_MS}ms`];
  const child = Bun.spawn([...command, "scrub", "--json", ...words], { argv0, cwd: "/", stdio: ["ignore", "pipe", "ignore"] });
  child.unref();
  const output = await new Response(child.stdout).text();
  return output === "" ? 0 : (JSON.parse(output) as { pools: unknown[] }).pools.length;
}
