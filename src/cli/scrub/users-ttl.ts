/** The time after which root's scrub deletes a pool of the user that it has become. Root's own settings can only extend the site's time. */
import { lstatSync, statSync } from "node:fs";
import { stat } from "node:fs/promises";
import { isAbsolute, join } from "node:path";
import type { TtlOf } from "#client/cache/kept/kept-deletion.ts";
import type { KeptDirectory } from "#client/cache/kept/kept-directory.ts";
import { configuredTtlMs, recordedTtlMs } from "#client/cache/kept/kept-ttl.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { expandHome, ownUserName } from "#common/config/syntax/accounts.ts";
import { orDefault } from "#common/or-default.ts";
import { printable } from "#common/process/printable.ts";

const CONFIG_PATH = [".config", "kiseki", "config.toml"];
/** Enough for an automounter. A home directory that hangs must not hold up a Prolog that makes space. */
const HOME_TIMEOUT_MS = 5_000;

interface UsersConfig {
  readonly path: string;
  readonly isVisible: boolean;
  /** See configuredTtlMs. */
  readonly ms: number | null;
}

/** Whether the user's config.toml is there or certainly absent. A missing home or a dangling link may only be unmounted. */
function isConfigVisible(home: string): boolean {
  if (!isAbsolute(home)) return false;
  return orDefault(false, () => {
    let path = home;
    for (const name of CONFIG_PATH) {
      statSync(path);
      path = join(path, name);
      if (lstatSync(path, { throwIfNoEntry: false }) === undefined) return true;
    }
    return statSync(path, { throwIfNoEntry: false }) !== undefined;
  });
}

async function usersConfig(): Promise<UsersConfig> {
  const home = expandHome(`~${ownUserName()}`);
  const path = join(home, ...CONFIG_PATH);
  const hasResponded = (await withTimeout(Promise.allSettled([stat(path)]), HOME_TIMEOUT_MS)) !== undefined;
  const isVisible = hasResponded && isConfigVisible(home);
  return { path, isVisible, ms: isVisible ? configuredTtlMs(join(path, "..")) : null };
}

/** A pool whose time is unknown stays, and the first of them is reported. */
export function ttlForRoot(directory: KeptDirectory, siteMs: number): TtlOf {
  let config: UsersConfig | undefined;
  let isReported = false;
  return async ({ path, lastUseMs }) => {
    const recordedMs = await recordedTtlMs(directory, path, siteMs);
    const leastMs = recordedMs ?? siteMs;
    // The timer runs every minute, and must not keep the users' home directories mounted.
    if (Date.now() - lastUseMs < leastMs) return leastMs;
    config ??= await usersConfig();
    const ms = config.isVisible || recordedMs !== null ? Math.max(leastMs, config.ms ?? 0) : Number.POSITIVE_INFINITY;
    if (!(Number.isFinite(ms) || isReported)) {
      isReported = true;
      const cause = `unused pools stay, because the owner's time cannot be read from ${config.path}`;
      process.stderr.write(`${printable(`${directory.path}: ${cause}`)}; give the scrub a time with --cache-shared-ttl\n`);
    }
    return ms;
  };
}
