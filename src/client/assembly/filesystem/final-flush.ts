/** The wait for a mount's last changes, after it was unmounted. */
import type { NodeWait } from "#client/cache/lifecycle/node-wait.ts";
import type { TransferPool } from "#client/transfer/transfer-pool.ts";
import { TransportError } from "#common/protocol/errors.ts";

/** The changes get at least this long to reach a node, also when the process was told to stop. */
const FLUSH_MIN_MS = 30_000;
const CHECK_MS = 500;

/** Waits for `flush` as long as a call on the mount would, which is also while its chunks move. @throws TransportError "timeout" */
export async function finalFlush(
  flush: Promise<unknown>,
  wait: NodeWait,
  transfer: Pick<TransferPool, "movedAtMs">,
  stop: AbortSignal,
): Promise<void> {
  const { promise, reject } = Promise.withResolvers<never>();
  let waitedMs = 0;
  const timer = setInterval(() => {
    waitedMs += CHECK_MS;
    const stalledMs = Math.min(waitedMs, performance.now() - transfer.movedAtMs);
    const isOver = stop.aborted || stalledMs >= wait.timeoutMs || wait.hasGivenUp || wait.hasTimedOut(waitedMs);
    if (isOver && waitedMs >= FLUSH_MIN_MS) reject(new TransportError("timeout", "some data could not be flushed in time"));
  }, CHECK_MS);
  try {
    await Promise.race([flush, promise]);
  } finally {
    clearInterval(timer);
  }
}
