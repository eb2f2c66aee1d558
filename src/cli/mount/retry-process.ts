/** The option bg: after a failed attempt, a background process keeps trying to mount. Both ends are in this file. */

import { openSync, readFileSync, writeFileSync } from "node:fs";
import { failureOf } from "#client/assembly/error-messages.ts";
import { decodeCredentials, encodeCredentials } from "#client/assembly/keys/credential-handover.ts";
import { runBackground, startBackground } from "#common/process/lifecycle/background-process.ts";
import { runtimeLockPath } from "#common/process/lifecycle/runtime-file.ts";
import { tryLock } from "#ffi/libc/flock.ts";
import { isDead } from "../shared/mounts/find-mount.ts";
import { isKisekiMount } from "../shared/mounts/mountpoint.ts";
import { MountAttempts } from "./attempts.ts";
import { type Started, startInBackground } from "./background.ts";
import { logFileOf } from "./mount-log.ts";

type RetryConfig = Started & { readonly retryMs: number };

/** Returns a sentence that names the process. @throws CommandError */
export async function startRetryProcess({ config, credentials }: MountAttempts, retryMs: number, stop: AbortSignal): Promise<string> {
  const logFile = logFileOf(config);
  const start = {
    command: ["mount-retry", config.mountpoint],
    name: "the process that retries the mount",
    config: { ...config, logFile, retryMs },
    logFile,
    secrets: credentials === null ? new Uint8Array() : encodeCredentials(credentials),
    interrupted: "interrupted; nothing is mounted",
  };
  return (await startBackground<RetryConfig, string>(start, stop)).response;
}

/** The body of `kiseki mount-retry`. */
export async function runRetryProcess(): Promise<void> {
  await runBackground<RetryConfig, string>(async ({ config: { retryMs, ...config }, secrets, log, stop, onReady }) => {
    const { mountpoint } = config;
    // Each `mount -a` would otherwise add a process, and they would mount on top of each other. The lock ends with this process.
    const lock = runtimeLockPath(mountpoint);
    if (!tryLock(openSync(lock, "a", 0o600)))
      return onReady(`process ${readFileSync(lock, "utf8")} is already trying to mount ${mountpoint}; kill it to change the options`);
    writeFileSync(lock, String(process.pid));
    onReady(`process ${process.pid} keeps trying to mount ${mountpoint}, and logs to ${config.logFile}`);
    const attempts = new MountAttempts(config, secrets.length === 0 ? null : decodeCredentials(secrets));
    const attempt = async (): Promise<void> => {
      if (!isKisekiMount(mountpoint) || (await isDead(mountpoint))) await startInBackground(...(await attempts.unlock()), stop);
    };
    await attempts.repeat(attempt, retryMs, stop, (cause) => log.warn({ mountpoint, cause }, "cannot mount yet; retrying"));
  }, failureOf);
}
