/** `kiseki mount --replace`: computes the new process's settings from those of the running mount. */

import { lstatSync } from "node:fs";
import { ControlClient, ControlUnreachable } from "#client/control/client.ts";
import { ControlError, type MountSettings } from "#client/control/control.ts";
import { pollUntil } from "#common/async/poll.ts";
import { ConfigError } from "#common/config/config-error.ts";
import { configuredOption } from "#common/config/config-file.ts";
import { type MountConfig, resolveMountConfig } from "#common/config/mount-config.ts";
import { type GivenOption, isMountOption, parseMountWords } from "#common/config/mount-options.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { passedDeviceOf } from "#common/process/lifecycle/passed-device.ts";
import { printable } from "#common/process/printable.ts";
import { mountAt, ownerOfMount } from "#common/process/system/mountinfo.ts";
import { isRunning } from "#common/process/system/start-ticks.ts";
import { findMountProcess } from "../shared/mounts/find-mount.ts";
import { MOUNT_TYPE } from "../shared/mounts/mountpoint.ts";
import { NO_CONTROL } from "../shared/mounts/running-mounts.ts";

/** Settings that the kernel got at mount time, or that select the files, and so cannot change. The values are option names. */
const FIXED = {
  tenant: "tenant",
  namespaces: "namespace",
  snapshot: "snapshot",
  subdir: "subdir",
  anonymous: "root_squash",
  fsName: "fsname",
  subtype: "subtype",
  readOnly: "ro",
  allowOther: "allow_other",
  allowIdmap: "allow_idmap",
  acls: "acl",
  writebackCache: "writeback_cache",
  readAheadBytes: "max_readahead",
  passthrough: "nopassthrough",
  localLock: "local_lock",
  sharedMmap: "shared_mmap",
  kernelFlags: "generic mount options",
} as const satisfies Partial<Record<keyof MountConfig, string>>;

/** The old process retires within a second, unless the node is unreachable or the process hangs. */
const RETIREMENT = { everyMs: 20, timeoutMs: 10_000 };

/** The options from the command line; see MountStart. */
export interface Asked {
  readonly given: readonly GivenOption[];
  readonly words: readonly string[];
  readonly sloppy?: boolean;
  readonly staysInCgroup?: boolean;
}

export interface Replacement {
  readonly config: MountConfig;
  /** The control socket of the current mount process. */
  readonly replaces: string;
  readonly replacedPid: number;
  /** See MountJob. */
  readonly staysInCgroup: boolean;
}

/**
 * The mount's current settings, overridden by the given options. The environment is ignored, because it may be a package manager's.
 * @throws CommandError if there is no such mount or it cannot be replaced; ConfigError
 */
export async function settingsToReplace(mountpoint: string, start: Asked): Promise<Replacement> {
  const { control, pid } = processToReplace(mountpoint);
  const settings = await settingsOf(mountpoint, control);
  const before = settings.given.flatMap(({ name, ...rest }): GivenOption[] => (isMountOption(name) ? [{ name, ...rest }] : []));
  // The new process always adopts the mount's current pool.
  const inherited = before.filter(({ name }) => name !== "cache_pool_id");
  const { given, kernelFlags } = parseMountWords(start.words, start.sloppy);
  // The mount may have started before the site set this option.
  const configured = configuredOption("cache_encryption");
  const config = resolveMountConfig(
    mountpoint,
    [start.given, given, inherited, configured],
    kernelFlags.length > 0 ? kernelFlags : settings.kernelFlags,
  );
  requireSame(config, resolveMountConfig(mountpoint, [inherited], settings.kernelFlags));
  return {
    config: { ...config, heldBy: settings.heldBy },
    replaces: control,
    replacedPid: pid,
    staysInCgroup: start.staysInCgroup === true,
  };
}

/** Waits until a replaced process has closed its control sockets. Until then, other commands would take its pool for one that is in use. */
export async function untilRetired(control: string): Promise<void> {
  const client = new ControlClient(control);
  await pollUntil(async () => (await client.status().catch(() => null)) === null, RETIREMENT);
}

/** @throws CommandError unless this process can replace the mount's */
function processToReplace(mountpoint: string): { control: string; pid: number } {
  const refusal = (why: string): CommandError => new CommandError(ExitStatus.failure, `${mountpoint}: ${why}`);
  if (passedDeviceOf(mountpoint) !== null) throw refusal("a mount on a passed device cannot be replaced; restart its container");
  const mount = mountAt(mountpoint);
  if (mount?.type !== MOUNT_TYPE) throw refusal("no running kiseki mount to replace; mount it without --replace");
  // Check the owner first. Otherwise root would apply settings, such as the log file, from another user's process.
  const requireOwn = (uid: number | undefined): void => {
    if (uid !== process.geteuid?.()) throw refusal(`mounted by user ${uid}; replace it as that user`);
  };
  requireOwn(ownerOfMount(mount)?.uid);
  const found = findMountProcess(mountpoint);
  if (found === null)
    throw refusal(
      "no running kiseki mount to replace was found; if kiseki status says that its process has ended, mount it without --replace",
    );
  const { entry, path } = found;
  if (path !== null) requireOwn(lstatSync(path).uid);
  if (entry.mountpoint !== mountpoint) throw refusal(`a bind mount or a moved mount of ${printable(entry.mountpoint)}; replace it there`);
  if (entry.control === null) throw refusal(NO_CONTROL);
  if (!isRunning(entry)) throw refusal("its process runs in another pid namespace; replace it there");
  return { control: entry.control, pid: entry.pid };
}

async function settingsOf(mountpoint: string, control: string): Promise<MountSettings> {
  try {
    const client = new ControlClient(control);
    // The statistics have the version, so this refuses a process that is too old.
    await client.stats();
    return await client.settings();
  } catch (error) {
    if (error instanceof ControlUnreachable) {
      throw new CommandError(ExitStatus.failure, `${mountpoint}: the mount process does not respond; see kiseki umount --help`, {
        cause: error,
      });
    }
    if (!(error instanceof ControlError)) throw error;
    throw new CommandError(ExitStatus.failure, `${mountpoint}: ${error.message}`, { cause: error });
  }
}

/** @throws ConfigError if a fixed setting was changed */
function requireSame(config: MountConfig, before: MountConfig): void {
  if (config.cachePoolId !== null) throw new ConfigError("cache_pool_id: a live upgrade keeps the mount's pool; leave the option out");
  for (const [key, name] of Object.entries(FIXED) as [keyof typeof FIXED, string][]) {
    if (Bun.deepEquals(config[key], before[key])) continue;
    throw new ConfigError(`${name}: can't be changed while ${config.mountpoint} is mounted; unmount it and mount it again`);
  }
}
