/** The machine's cache_shared. Its mounts stage into it and read from it; the plugin only prepares it, and deletes the unused pools. */
import { mkdirSync } from "node:fs";
import { KeptDirectory } from "#client/cache/kept/kept-directory.ts";
import { CacheDirectoryError } from "#client/cache/pool/cache-error.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { runKiseki } from "../holder/run-kiseki.ts";

export interface KeptPoolSettings {
  /** cache_shared, as an absolute path. */
  readonly path: string;
  /** How long an unused pool is kept. */
  readonly ttlMs: number;
}

/** Creates and checks the directory, because a mistake would otherwise show only at the first pod. @throws CacheDirectoryError */
export async function prepareKeptPools({ path }: KeptPoolSettings): Promise<void> {
  const remedy = "choose a directory of root on a local disk";
  try {
    // All mounts run as root, so no other user needs a pool, not even one who has learnt its id.
    mkdirSync(path, { recursive: true, mode: 0o700 });
  } catch (cause) {
    throw new CacheDirectoryError(`cache_shared ${path}: ${messageOf(cause)}; ${remedy}`, { cause });
  }
  using directory = await KeptDirectory.create(path);
  if (directory === null) throw new CacheDirectoryError(`cache_shared ${path}: belongs to another user, or is read-only; ${remedy}`);
}

/** Runs `kiseki scrub`, so that a disk that hangs blocks no call of the kubelet. @throws CommandError */
export async function expireKeptPools({ path, ttlMs }: KeptPoolSettings, log: Logger): Promise<void> {
  const output = await runKiseki(["scrub", "--json", `--cache-shared=${path}`, `--cache-shared-ttl=${ttlMs}ms`]);
  // The command prints nothing if the directory was deleted.
  const pools = output === "" ? 0 : (JSON.parse(output) as { pools: unknown[] }).pools.length;
  if (pools > 0) log.info({ pools }, "deleted unused kept pools");
}
