/** Keeps a cache on tmpfs within the memory limit of its job. */
import type { CacheSettings } from "#client/cache/policy.ts";
import { isOnTmpfs, tmpfsLimitBytes } from "#client/cache/pool/tmpfs.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import { formatSize } from "#common/config/syntax/units.ts";
import type { Logger } from "#common/log.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { controlGroupLimits } from "#common/process/system/machine-size.ts";

/**
 * Lowers the default of cache_l2_max. An explicit value stays, with a warning if it cannot fit.
 * @param cgroupOf a process in the cgroup that will be charged: after a live upgrade, this process joins that of the old one
 */
export function fitToMemory(
  settings: CacheSettings,
  { cacheDir, cacheL1MaxBytes, cacheL2MaxBytes: asked }: Pick<ClientConfig, "cacheDir" | "cacheL1MaxBytes" | "cacheL2MaxBytes">,
  log: Logger,
  cgroupOf: number | "self" = "self",
): CacheSettings {
  if (settings.cacheL2MaxBytes === 0 || !isOnTmpfs(cacheDir)) return settings;
  const { memoryBytes } = controlGroupLimits(`/proc/${cgroupOf}`);
  const cacheL2MaxBytes = Math.min(settings.cacheL2MaxBytes, asked ?? tmpfsLimitBytes(memoryBytes, cacheL1MaxBytes));
  log.info({ cacheDir, cacheL2MaxBytes, memoryBytes }, "the disk cache is on tmpfs, so it takes memory");
  if (asked !== null && cacheL2MaxBytes + cacheL1MaxBytes >= memoryBytes) {
    const warning = `${cacheDir} is on tmpfs, and cache_l2_max=${formatSize(cacheL2MaxBytes)} does not fit the cgroup's memory limit of ${formatSize(memoryBytes)}`;
    log.warn({ cacheDir }, warning);
    warnAtStartup(`${warning}; lower it, or put cache_dir on a disk`);
  }
  return { ...settings, cacheL2MaxBytes };
}
