/** The time after which root's scrub deletes a pool of the user that it has become. Root's own settings say nothing about it. */
import { lstatSync, statSync } from "node:fs";
import { isAbsolute, join } from "node:path";
import type { TtlOf } from "#client/cache/kept/kept-deletion.ts";
import type { KeptDirectory } from "#client/cache/kept/kept-directory.ts";
import { configuredTtlMs, recordedTtlMs } from "#client/cache/kept/kept-ttl.ts";
import { expandHome, ownUserName } from "#common/config/syntax/accounts.ts";
import { orDefault } from "#common/or-default.ts";
import { printable } from "#common/process/printable.ts";

const CONFIG_PATH = [".config", "kiseki", "config.toml"];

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

/** `ms`: see configuredTtlMs. */
function usersConfig(): { readonly path: string; readonly isVisible: boolean; readonly ms: number | null } {
  const home = expandHome(`~${ownUserName()}`);
  const path = join(home, ...CONFIG_PATH);
  const isVisible = isConfigVisible(home);
  return { path, isVisible, ms: isVisible ? configuredTtlMs(join(path, "..")) : null };
}

/** A pool whose time is unknown stays, and the first of them is reported. */
export function ttlForRoot(directory: KeptDirectory, siteMs: number): TtlOf {
  let config: ReturnType<typeof usersConfig> | undefined;
  let isReported = false;
  return async ({ path, lastUseMs }) => {
    const recordedMs = await recordedTtlMs(directory, path, siteMs);
    const leastMs = recordedMs ?? siteMs;
    // The timer runs every minute, and must not keep the users' home directories mounted.
    if (Date.now() - lastUseMs < leastMs) return leastMs;
    config ??= usersConfig();
    const ms = config.isVisible || recordedMs !== null ? Math.max(leastMs, config.ms ?? 0) : Number.POSITIVE_INFINITY;
    if (!(Number.isFinite(ms) || isReported)) {
      isReported = true;
      const cause = `unused pools stay, because the owner's time cannot be read from ${config.path}`;
      process.stderr.write(`${printable(`${directory.path}: ${cause}`)}; give the scrub a time with --cache-shared-ttl\n`);
    }
    return ms;
  };
}
