/**
 * The process of `kiseki stage --keep --protect-snapshot`. A node knows the users of a snapshot by their sessions, and a job has none
 * before its first mount, or between two mounts. This client keeps one until the job's directory of links is deleted.
 */
import { existsSync } from "node:fs";
import { decodeCredentials } from "#client/assembly/keys/credential-handover.ts";
import { openClient } from "#client/assembly/open-client.ts";
import { DirectoryHandle } from "#client/cache/pool/directory-handle.ts";
import { pollUntil } from "#common/async/poll.ts";
import type { ClientConfig } from "#common/config/mount-config.ts";
import type { BackgroundJob } from "#common/process/lifecycle/background-process.ts";
import { tryLock } from "#ffi/libc/flock.ts";

/** Slurm's Epilog waits for the exit, and each look wakes the process. */
const POLL_MS = 250;

export interface GuardConfig extends ClientConfig {
  readonly jobDirectory: string;
}

export async function snapshotGuardMain({ config, secrets, log, stop, onReady }: BackgroundJob<GuardConfig, null>): Promise<void> {
  using directory = DirectoryHandle.open(config.jobDirectory);
  // Whoever deletes the directory can wait for this lock, and then knows that the session has ended.
  tryLock(directory.fd, "shared");
  const client = await openClient(
    { config, credentials: decodeCredentials(secrets), log },
    { kind: "stage", mountpoint: null, hasNoPool: true },
  );
  try {
    client.renewal.start();
    onReady(null);
    await pollUntil(() => directory.isGone || !existsSync(config.jobDirectory), { everyMs: POLL_MS, stop });
    await client.lifecycle.wiped();
  } finally {
    await client.close();
  }
}
