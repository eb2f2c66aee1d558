/** Repeats a cluster's backup that a failover has ended. Each attempt has released its locks before the next one starts. */
import { pause } from "#common/async/pause.ts";
import { messageOf } from "#common/message-of.ts";
import { printable } from "#common/process/printable.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { OwnerLost } from "#node/recovery/backup/cluster-snapshot.ts";

/** etcd names a dead owner until its lease expires. The next owner then needs a moment to claim the tenant. */
const CLAIM_SECONDS = 3;

function isFailover(error: unknown): boolean {
  if (error instanceof TransportError) return ["unreachable", "timeout", "closed"].includes(error.kind);
  return error instanceof OwnerLost || (error instanceof NodeError && ["moved", "shutting_down"].includes(error.code));
}

/** @throws the error of the last attempt */
export async function retryAfterFailover<T>(
  { leaseSeconds }: Pick<ClusterFile, "leaseSeconds">,
  retries: number,
  stop: AbortSignal,
  attempt: () => Promise<T>,
): Promise<T> {
  const seconds = leaseSeconds + CLAIM_SECONDS;
  for (let retry = 1; ; retry++) {
    try {
      return await attempt();
    } catch (error) {
      if (retry > retries || stop.aborted || !isFailover(error)) throw error;
      // The remedy after the semicolon is for a person.
      const [cause = ""] = messageOf(error).split("; ");
      process.stderr.write(`kiseki: ${printable(cause)}; retry ${retry} of ${retries} in ${seconds} s\n`);
    }
    await pause(seconds * 1_000, stop);
    stop.throwIfAborted();
  }
}
