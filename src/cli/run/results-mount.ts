/**
 * Implements the hidden `kiseki mount-results`, which creates a job's writable mount for `kiseki run --results` and for Slurm's Prolog.
 * It gets the options and the environment of the job's data mount, and leaves out those that belong to that mount alone.
 */

import type { SealedGrant } from "#client/crypto/grant-keys.ts";
import { optionLayers } from "#common/config/config-file.ts";
import { GivenOptions, type MountConfig, resolveMountConfig } from "#common/config/mount-config.ts";
import { type GivenOption, type MountOptionName, parseMountWords } from "#common/config/mount-options.ts";
import { CommandError, ExitStatus, usageError } from "#common/process/failure.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { startTicksOf } from "#common/process/system/start-ticks.ts";
import { MountAttempts } from "../mount/attempts.ts";
import { startInBackground } from "../mount/background.ts";
import { checkIsDirectory, resolveMountpoint } from "../shared/mounts/mountpoint.ts";
import { say } from "../shared/output/say.ts";

/** These options describe the job's data, or name something that two mounts cannot share. */
const OF_DATA_MOUNT: readonly MountOptionName[] = [
  "snapshot",
  "subdir",
  "ro",
  "reader_threads",
  "cache_pool_id",
  "fsname",
  "metrics",
  "http",
  "http_token_file",
  "http_certificate",
  "pid_file",
  "holder",
];

/** With --results-credentials, these options belong to the data mount too. In another tenant, the same name is another namespace. */
const OF_DATA_TENANT: readonly MountOptionName[] = ["tenant", "namespace", "credentials", "credentials_command"];

/** The data mount and this one. */
const MOUNTS_OF_JOB = 2;

export interface ResultsRequest {
  readonly mountpoint: string;
  readonly given: readonly GivenOption[];
  /** The argument of each -o. */
  readonly words: readonly string[];
  /** The value of --results-namespace. */
  readonly namespace: string | undefined;
  /** The value of --results-credentials. */
  readonly credentialsPath: string | undefined;
  /** The process of `kiseki run`; see MountConfig.heldBy. */
  readonly runPid: number | undefined;
}

/** Returns when the mount is ready. @throws ConfigError, CommandError, CredentialsError */
export async function mountResults(request: ResultsRequest): Promise<void> {
  const { runPid, namespace, credentialsPath } = request;
  const mountpoint = resolveMountpoint(request.mountpoint, true);
  checkIsDirectory(mountpoint);
  const { given, kernelFlags } = parseMountWords(request.words);
  const omitted = credentialsPath === undefined ? OF_DATA_MOUNT : [...OF_DATA_MOUNT, ...OF_DATA_TENANT];
  const layers = optionLayers(request.given, given).map((layer) => layer.filter(({ name }) => !omitted.includes(name)));
  if (credentialsPath !== undefined) layers.unshift([{ name: "credentials", text: credentialsPath, source: "--results-credentials" }]);
  const options = new GivenOptions(layers);
  const configOf = (text: string | undefined): MountConfig => {
    const chosen: GivenOption[] = text === undefined ? [] : [{ name: "namespace", text, source: "--results-namespace" }];
    return resolveMountConfig(mountpoint, [chosen, ...layers], kernelFlags);
  };
  const heldBy = runPid === undefined ? undefined : { pid: runPid, startTicks: startTicksOf(runPid) ?? "", mounts: MOUNTS_OF_JOB };
  const start = { heldBy, replaces: null, staysInCgroup: false };

  const [asked, credentials] = await new MountAttempts({ ...configOf(namespace), ...start }).unlock();
  const { grant } = credentials;
  const ofData = credentialsPath === undefined ? String(asked.namespaces) : null;
  const config = namespace === undefined && grant !== undefined ? configOf(writableNamespace(grant, ofData)) : asked;
  const attempts = new MountAttempts({ ...config, ...start }, credentials);
  const stop = untilStopped();
  const attempt = async (): Promise<void> => {
    const [granted, unlocked] = await attempts.unlock();
    if (granted.readOnly) {
      const message = `namespace ${granted.namespaces}: this grant cannot write it; choose another for the job's results`;
      throw new CommandError(ExitStatus.notAuthorized, message);
    }
    await startInBackground(granted, unlocked, stop);
  };
  await attempts.repeat(attempt, options.read("retry") ?? 0, stop, (cause) => say(`warning: ${cause}; retrying`));
}

/** Returns `preferred` if the grant can write it, and otherwise the only namespace that it can write. @throws CommandError */
function writableNamespace(grant: SealedGrant, preferred: string | null): string {
  const writable = grant.namespaces.filter(({ isWritable }) => isWritable).map(({ name }) => name);
  const [name, ...others] = preferred !== null && writable.includes(preferred) ? [preferred] : writable;
  if (name === undefined) {
    throw new CommandError(ExitStatus.notAuthorized, "this grant can write no namespace; ask for one that can take the job's results");
  }
  if (others.length === 0) return name;
  const remedy = "name one with --results-namespace, or for a mount by the Prolog with kiseki-results:NAME";
  throw usageError(`this grant can write several namespaces (${writable.join(", ")}); ${remedy}`);
}
