/** `kiseki stage --keep --protect-snapshot`: starts the process of client/daemon/snapshot-guard.ts. */
import type { ClientJob } from "#client/assembly/client-job.ts";
import { failureOf } from "#client/assembly/error-messages.ts";
import { encodeCredentials } from "#client/assembly/keys/credential-handover.ts";
import { type GuardConfig, snapshotGuardMain } from "#client/daemon/snapshot-guard.ts";
import { runBackground, startBackground } from "#common/process/lifecycle/background-process.ts";

/** The process has nothing to report, and must not keep its caller's pipes open. */
const NO_LOG = "/dev/null";

/** Resolves when the node counts the snapshot as used. Call it before the job's client overwrites the credentials. @throws CommandError */
export async function protectSnapshot({ config, credentials }: ClientJob, jobDirectory: string, stop: AbortSignal): Promise<void> {
  await startBackground<GuardConfig, null>(
    {
      command: ["snapshot-guard"],
      name: "the process that protects the snapshot",
      config: { ...config, tenant: credentials.tenant, transferWorkers: 1, logFile: NO_LOG, jobDirectory },
      logFile: NO_LOG,
      secrets: encodeCredentials(credentials),
      interrupted: "interrupted; nothing is staged",
    },
    stop,
  );
}

export async function runSnapshotGuard(): Promise<void> {
  await runBackground<GuardConfig, null>(snapshotGuardMain, failureOf);
}
