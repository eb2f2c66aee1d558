/**
 * Keeps a mount from waiting for itself, or for another filesystem that hangs. These are the paths that its processes use once it serves:
 *
 *   path                        inside the mount             on a filesystem that hangs
 *   the binary                  copied (binary-copy.ts)      copied, if the filesystem is remote
 *   paths in variables          removed                      removed, if it is remote (lifecycle/mount-environment.ts)
 *   the log                     refused                      written by a thread (process/log-thread)
 *   credentials                 not watched for renewals     read off the main thread
 *   credentials_command         refused                      runs in a child process, with a timeout
 *   those of used-paths.ts      refused                      a new process checks them first (hung-paths.ts)
 *   the system's directories    refused                      the mount may wait, as every process of the host does
 *
 * Only the command that mounts reads config.toml and the passphrase. The working directory is /.
 */
import { closeSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { ConfigError } from "#common/config/config-error.ts";
import { findCredentials } from "#common/config/credentials-path.ts";
import type { MountConfig } from "#common/config/mount-config.ts";
import { orDefault } from "#common/or-default.ts";
import { type Launch, openLog } from "#common/process/lifecycle/background-process.ts";
import { mountEnvironment } from "#common/process/lifecycle/mount-environment.ts";
import { servingEnvironment } from "#common/process/lifecycle/own-command.ts";
import { crashOutputPath } from "#common/process/lifecycle/runtime-file.ts";
import { STANDARD_ERROR } from "#common/process/standard-error.ts";
import { PathPlaces, type Place } from "#common/process/system/path-places.ts";
import { programOutside } from "./binary-copy.ts";
import { requireResponsivePaths } from "./hung-paths.ts";
import { usedPaths } from "./used-paths.ts";

/** The loader, libc and the shell of credentials_command need these paths. */
const SYSTEM_PATHS = ["/etc", "/lib", "/lib64", "/bin/sh", "/dev/null", "/proc", "/sys"];
/** A word of a shell command that is an absolute path. */
const ABSOLUTE_WORD = /(?<=^|[\s"'=<(])\/[^\s"';|&<>()]+/g;

type Settings = MountConfig & { readonly replaces: string | null };

/** How to start a mount's processes. */
export interface MountLaunch<C> extends Launch {
  readonly config: C;
}

/** @throws ConfigError if a path leads into the mount; CommandError if a live upgrade would wait for one */
export async function planLaunch<C extends Settings>(config: C, isForeground: boolean): Promise<MountLaunch<C>> {
  const { mountpoint, logFile, replaces } = config;
  const places = new PathPlaces(mountpoint);
  // A live upgrade must not wait for the filesystem of the log.
  const placeOf = (path: string): Place => places.of(path, replaces === null);
  for (const { name, path } of refusablePaths(config, places, isForeground)) {
    if (placeOf(path) === "inside") throw insideError(name, path, mountpoint);
  }
  const system = SYSTEM_PATHS.find((path) => places.of(path) === "inside");
  if (system !== undefined)
    throw new ConfigError(`${mountpoint}: the mount would hide ${system}, which it needs; choose another mountpoint`);
  if (replaces !== null) await requireResponsivePaths(config);
  const hasRemoteLog = logFile !== null && logFile !== STANDARD_ERROR && placeOf(logFile) === "remote";
  // This reports a log that cannot be written.
  if (hasRemoteLog && replaces === null) closeSync(openLog(logFile));
  return {
    ...programOutside(places, mountpoint),
    env: mountEnvironment(servingEnvironment(), places, config.transport !== "tcp"),
    config: { ...config, ...watchedCredentials(config, places) },
    errorFile: hasRemoteLog ? localErrorFile(places) : logFile,
  };
}

function insideError(name: string, path: string, mountpoint: string): ConfigError {
  return new ConfigError(
    `${name}: ${path} is inside the mountpoint ${mountpoint}, so the mount would wait for itself; choose a path outside of it`,
  );
}

function refusablePaths(config: Settings, places: PathPlaces, isForeground: boolean): { name: string; path: string }[] {
  const log = config.logFile ?? STANDARD_ERROR;
  // A descriptor from before the mount stays on the filesystem below it.
  const mayLogInside = log !== STANDARD_ERROR || config.replaces !== null;
  // Any other word may be a mere argument, such as the mountpoint.
  const commandFiles = (config.credentialsCommand?.match(ABSOLUTE_WORD) ?? []).filter(
    (path) => places.of(path) === "inside" && isFile(path),
  );
  return [
    ...usedPaths(config, places),
    ...(mayLogInside ? [{ name: "log_file", path: log }] : []),
    ...(isForeground ? [{ name: "TMPDIR", path: tmpdir() }] : []),
    ...commandFiles.map((path) => ({ name: "credentials_command", path })),
  ];
}

function isFile(path: string): boolean {
  return orDefault(false, () => statSync(path).isFile());
}

/** Finds the tenant's default file here, so that the mount process never searches the home directory. */
function watchedCredentials(config: MountConfig, places: PathPlaces): Partial<MountConfig> {
  if (config.credentialsCommand !== null) return {};
  const credentialsPath = config.credentialsPath ?? findCredentials(config.tenant ?? "");
  if (places.of(credentialsPath, true) !== "inside") return { credentialsPath };
  process.stderr.write(
    `kiseki: warning: credentials: ${credentialsPath} is inside the mountpoint, so the mount will not see renewed ones; choose a path outside of it\n`,
  );
  return { credentialsPath, ignoresRenewals: true };
}

/** Standard error stays open, so it must not be a remote file; see log-worker.ts. */
function localErrorFile(places: PathPlaces): string {
  const path = crashOutputPath();
  return path !== null && places.of(path) === "local" ? path : "/dev/null";
}
