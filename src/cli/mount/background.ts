/** Starts a mount process in the background (see background-process.ts), and checks that the mount responds. */

import { stat } from "node:fs/promises";
import { failureOf } from "#client/assembly/error-messages.ts";
import { decodeCredentials, encodeCredentials } from "#client/assembly/keys/credential-handover.ts";
import type { Credentials } from "#client/crypto/credentials.ts";
import { KEK_BYTES } from "#client/crypto/key-ring.ts";
import { receiveDeadProcess } from "#client/daemon/upgrade/dead-process.ts";
import { withTimeout } from "#common/async/timeout.ts";
import type { MountConfig } from "#common/config/mount-config.ts";
import { createThreadLogger, reopenLog } from "#common/log.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { type ReadyProcess, runBackground, startBackground } from "#common/process/lifecycle/background-process.ts";
import { passedDeviceOf } from "#common/process/lifecycle/passed-device.ts";
import { whileServing } from "#common/process/lifecycle/stop-signal.ts";
import { startSession } from "#ffi/libc/session.ts";
import { isKisekiMount } from "../shared/mounts/mountpoint.ts";
import { addToUtab } from "../shared/mounts/utab.ts";
import { outlastJob } from "./job-signals.ts";
import { logFileOf } from "./mount-log.ts";
import { withoutHungPaths } from "./paths/hung-paths.ts";
import { type MountLaunch, planLaunch } from "./paths/own-paths.ts";
import { revokeUnaskedFlags } from "./remount.ts";

/** The mount is already serving, so a stat takes milliseconds unless the machine is overloaded. */
const READY_STAT_TIMEOUT_MS = 60_000;

/** See MountJob. */
export type Started = MountConfig & { readonly replaces: string | null; readonly replacedPid?: number; readonly staysInCgroup: boolean };

type MountProcessConfig = Started & { readonly supervisorSocket: string | null };

/**
 * Starts the mount process and returns when the mount responds.
 * @throws CommandError with the mount process's own message and exit status.
 */
export async function startInBackground(config: Started, credentials: Credentials, stop: AbortSignal): Promise<void> {
  const isPassed = passedDeviceOf(config.mountpoint) !== null;
  const logFile = logFileOf(config);
  const ready = await startMountProcess(await planLaunch({ ...config, logFile }, false), null, credentials, stop);
  if (!isPassed) await confirm(ready, config.mountpoint, logFile);
}

/** Returns once the process serves the mount. Its response is its pid. @throws CommandError */
export async function startMountProcess(
  launch: MountLaunch<Started>,
  supervisorSocket: string | null,
  credentials: Credentials,
  stop: AbortSignal,
): Promise<ReadyProcess<number>> {
  const kernelFlags = launch.config.replaces === null ? launch.config.kernelFlags : revokeUnaskedFlags(launch.config);
  const config = { ...launch.config, kernelFlags, supervisorSocket };
  const start = {
    launch,
    command: ["mount-process", config.mountpoint],
    name: "the mount process",
    config,
    logFile: config.logFile,
    passed: passedDeviceOf(config.mountpoint),
    secrets: encodeCredentials(credentials),
    // Until the mount helper exits, an automounter blocks every access to the mountpoint from outside the helper's process group. So the
    // process of a new mount detaches itself, once it has mounted.
    isDetached: config.supervisorSocket === null && config.replaces !== null,
    interrupted: config.replaces === null ? "interrupted; nothing is mounted" : "interrupted; the old process still serves the mount",
  };
  const ready = await startBackground<MountProcessConfig, number>(start, stop);
  addToUtab(config.mountpoint);
  return ready;
}

/** Stats the mount's root, as an application would, and waits until the mount can be unmounted. */
async function confirm(ready: ReadyProcess<number>, mountpoint: string, logFile: string): Promise<void> {
  await withTimeout(Promise.all([stat(mountpoint), ready.untilSettled()]), READY_STAT_TIMEOUT_MS, () => {
    throw new CommandError(
      ExitStatus.failure,
      `${mountpoint} is mounted but does not respond; see ${logFile}, or unmount it with: kiseki umount --lazy ${mountpoint}`,
    );
  });
  if (!isKisekiMount(mountpoint)) throw new CommandError(ExitStatus.failure, `${mountpoint} was unmounted at once; see ${logFile}`);
}

/** `kiseki mount-process --again`: resumes a mount whose process has died, from the state that the supervisor passes in. */
export async function resumeMount(): Promise<void> {
  const dead = receiveDeadProcess();
  const { config: wanted, identity } = dead.supervised.settings;
  const log = createThreadLogger(wanted.logLevel, wanted.logFile);
  const afterJob = new AbortController();
  outlastJob(wanted, afterJob);
  try {
    const credentials = { ...identity, kek: new Uint8Array(KEK_BYTES) };
    const stop = AbortSignal.any([whileServing(() => reopenLog(log)), afterJob.signal]);
    const [config, { mountMain }] = await Promise.all([withoutHungPaths(wanted, log), import("#client/daemon/mount-process.ts")]);
    await mountMain({ config, credentials, log, stop, onReady: () => {}, dead });
  } catch (error) {
    const { message, exitStatus } = failureOf(error);
    log.fatal({ err: error }, message);
    // The supervisor acts on this status.
    process.exitCode = exitStatus;
  }
}

/** The child's side: the body of `kiseki mount-process`. */
export async function runMountProcess(): Promise<void> {
  await runBackground<MountProcessConfig, number>(async ({ onReady, secrets, ...job }) => {
    const { mountMain } = await import("#client/daemon/mount-process.ts");
    const { withinMemory } = await import("#client/assembly/memory-budget.ts");
    const { replaces, replacedPid, staysInCgroup, supervisorSocket } = job.config;
    // After a live upgrade, this process joins the cgroup of the old one.
    const config = withinMemory(job.config, job.log, staysInCgroup ? "self" : replacedPid);
    const afterJob = new AbortController();
    const stop = AbortSignal.any([job.stop, afterJob.signal]);
    const tell = (settled: Promise<void>): void => {
      if (supervisorSocket === null) startSession();
      outlastJob(job.config, afterJob);
      try {
        onReady(process.pid, settled);
      } catch (error) {
        // The parent was killed. After a handover, applications already use this process, so it must continue.
        if (replaces === null) throw error;
        job.log.warn({ err: error }, "the command that started the live upgrade has exited");
      }
    };
    await mountMain({
      ...job,
      config,
      stop,
      supervisorSocket,
      replaces,
      staysInCgroup,
      credentials: decodeCredentials(secrets),
      onReady: tell,
    });
  }, failureOf);
}
