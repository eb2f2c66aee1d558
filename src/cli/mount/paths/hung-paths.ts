/** Keeps a new process of a running mount away from paths that hang. Applications would wait with it. */
import type { MountConfig } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import { beginFallback } from "#common/metrics/fallbacks.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { PathPlaces } from "#common/process/system/path-places.ts";
import { findHung, HUNG_AFTER_MS } from "./path-check.ts";
import { type UsedPath, usedPaths } from "./used-paths.ts";

const hungPaths = (config: MountConfig): Promise<UsedPath[]> => findHung(usedPaths(config, new PathPlaces(config.mountpoint)));
const describe = ({ name, path }: UsedPath): string => `${name}: ${path} has not responded for ${HUNG_AFTER_MS / 1_000} s`;

/** Call it before a live upgrade, which can be repeated later. @throws CommandError */
export async function requireResponsivePaths(config: MountConfig): Promise<void> {
  const [hung] = await hungPaths(config);
  if (hung === undefined) return;
  throw new CommandError(ExitStatus.failure, `${describe(hung)}; the old process still serves the mount, so try again when it responds`);
}

/** The settings for a process that recovers a crashed mount. A live upgrade starts from the original options again. */
export async function withoutHungPaths(config: MountConfig, log: Logger): Promise<MountConfig> {
  const result = { ...config };
  const paths = await hungPaths(config);
  for (const hung of paths) {
    log.error({}, `${describe(hung)}; the mount continues without it until the next kiseki mount --replace`);
    Object.assign(result, hung.disable());
  }
  const names = paths.map(({ name, path }) => `${name} (${path})`).join(", ");
  if (names !== "")
    beginFallback("paths", `the mount runs without paths that did not respond, until the next kiseki mount --replace: ${names}`);
  return result;
}
