/** Lets a starting node outlast an outage of etcd, as a running one does. */
import type { Logger } from "#common/log.ts";
import { GrpcError, isAccessDenied, isPermanent } from "./grpc.ts";

const RETRY_MS = 250;
const LOG_EVERY_MS = 30_000;
/** A pause in the middle of a step has outlasted its lease, or the revision of its listing. */
const OUTDATED = /lease not found|has been compacted/;
/** The TLS library's errors for a refused certificate, ours or etcd's. */
const TLS_REFUSAL = /certificate|SSL routines/i;

function mayPass(error: unknown): error is GrpcError {
  if (!(error instanceof GrpcError) || isAccessDenied(error) || TLS_REFUSAL.test(error.message)) return false;
  return OUTDATED.test(error.message) || !isPermanent(error);
}

/**
 * Repeats `step` while etcd is unreachable, slow or full. etcd may have executed a failed request, or may still do so: the step must read
 * before it writes, and write under a condition.
 * @throws the step's other errors; the reason of `stop`
 */
export async function waitForEtcd(step: () => Promise<void>, logger: Logger, stop?: AbortSignal): Promise<void> {
  for (let loggedMs = Number.NEGATIVE_INFINITY; ; await Bun.sleep(RETRY_MS)) {
    try {
      return await step();
    } catch (error) {
      if (!mayPass(error)) throw error;
      stop?.throwIfAborted();
      if (performance.now() - loggedMs < LOG_EVERY_MS) continue;
      loggedMs = performance.now();
      logger.warn({ reason: error.message }, "the node waits for etcd before it starts serving");
    }
  }
}
