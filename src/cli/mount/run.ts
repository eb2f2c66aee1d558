/**
 * The common path of `kiseki mount` and mount(8)'s helper (helper.ts). It resolves the settings, unlocks the credentials, and starts the
 * mount process through background.ts or foreground.ts. For --replace the settings come from the running mount (replace.ts). A remount only
 * changes kernel flags (remount.ts).
 */

import { certificateEnd, expiryWarning } from "#client/assembly/keys/certificate-expiry.ts";
import { openCredentials } from "#client/assembly/open-credentials.ts";
import { mountWithinGrant } from "#client/assembly/within-grant.ts";
import type { MountJob } from "#client/daemon/mount-job.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { resolveMountConfig } from "#common/config/mount-config.ts";
import { type GivenOption, parseMountWords } from "#common/config/mount-options.ts";
import { nameIfPassedDevice, passedDeviceOf } from "#common/process/lifecycle/passed-device.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { checkIsDirectory, resolveMountpoint } from "../shared/mounts/mountpoint.ts";
import { type Started, startInBackground } from "./background.ts";
import { remountCommand } from "./remount.ts";
import { type Asked, settingsToReplace, untilRetired } from "./replace.ts";

/** A request to mount. */
export interface MountStart {
  readonly mountpoint: string;
  /** From the long options, or from mount(8)'s SPEC. */
  readonly given: readonly GivenOption[];
  /** The argument of each -o. */
  readonly words: readonly string[];
  /** Ignore unknown -o words. */
  readonly sloppy?: boolean;
  readonly foreground: boolean;
  /** Replace the process of the existing mount. */
  readonly replace?: boolean;
  /** See MountJob. */
  readonly staysInCgroup?: boolean;
}

/** Validated settings and unlocked credentials: everything that a mount process needs. */
export type PreparedMount = Pick<MountJob, "config" | "credentials"> &
  Pick<Started, "replaces" | "staysInCgroup"> & { readonly foreground: boolean };

/**
 * null: the request was a remount, and is complete.
 * @throws ConfigError, CommandError, CredentialsError: before anything is mounted.
 */
export async function prepareMount(start: MountStart): Promise<PreparedMount | null> {
  const { given, kernelFlags, remount } = parseMountWords(start.words, start.sloppy);
  if (remount !== null) {
    remountCommand(resolveMountpoint(start.mountpoint), remount);
    return null;
  }
  const mountpoint = resolveMountpoint(start.mountpoint, true);
  if (start.replace === true) return await withCredentials(await settingsToReplace(mountpoint, start), start.foreground);
  const isPassed = passedDeviceOf(mountpoint) !== null;
  // A passed device may be mounted without default_permissions. Negotiating ACLs is the only other way to make the kernel check them.
  const implied: GivenOption[] = isPassed ? [{ name: "acl", text: "true", source: mountpoint }] : [];
  const config = resolveMountConfig(mountpoint, [implied, ...optionLayers(start.given, given)], kernelFlags);
  if (!isPassed) checkIsDirectory(mountpoint);
  return await withCredentials({ config, replaces: null, staysInCgroup: false }, start.foreground);
}

type Settings = Pick<PreparedMount, "config" | "replaces" | "staysInCgroup">;

async function withCredentials({ config, ...rest }: Settings, foreground: boolean): Promise<PreparedMount> {
  const credentials = await openCredentials(config);
  const warning = expiryWarning(credentials);
  // Expired credentials cause an error later, and need no warning.
  if (warning !== null && certificateEnd(credentials.cert) > new Date()) process.stderr.write(`kiseki: warning: ${warning}\n`);
  return { config: { ...mountWithinGrant(config, credentials), tenant: credentials.tenant }, credentials, ...rest, foreground };
}

/** Returns when the mount has ended (foreground) or is ready (background). */
export async function startPreparedMount(prepared: PreparedMount): Promise<void> {
  const config = { ...prepared.config, replaces: prepared.replaces, staysInCgroup: prepared.staysInCgroup };
  if (!prepared.foreground) {
    await startInBackground(config, prepared.credentials, untilStopped());
    if (config.replaces !== null) await untilRetired(config.replaces);
    return;
  }
  const { superviseInForeground } = await import("./foreground.ts");
  await superviseInForeground(config, prepared.credentials, untilStopped());
}

export async function startMount(start: MountStart): Promise<void> {
  const prepared = await prepareMount({ ...start, mountpoint: nameIfPassedDevice(start.mountpoint) });
  if (prepared !== null) await startPreparedMount(prepared);
}

/**
 * Replaces the process of one mount, for --all.
 * @param mountpoint already resolved: the mount itself is not accessed until its process has responded
 * @param stop if aborted, the mount keeps its current process
 */
export async function replaceMount(mountpoint: string, asked: Asked, stop: AbortSignal): Promise<void> {
  const { config, credentials, replaces, staysInCgroup } = await withCredentials(await settingsToReplace(mountpoint, asked), false);
  await startInBackground({ ...config, replaces, staysInCgroup }, credentials, stop);
  if (replaces !== null) await untilRetired(replaces);
}
