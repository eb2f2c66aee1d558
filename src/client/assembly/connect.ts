/** A client's first connection to a storage node. */

import type { Logger } from "#common/log.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import type { ResponseOf } from "#common/protocol/messages.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { isAway } from "#common/transport/rpc-client/outage.ts";

/** Timeout of one attempt. */
export const CONNECT_TIMEOUT_MS = 5_000;
/** An attempt that fails sooner was refused, not slow. A little less than the timeout, since a timer can fire early. */
const SLOW_MS = 0.9 * CONNECT_TIMEOUT_MS;
/** How long a restarted mount process tries to connect, and the pause between attempts. */
const CONNECT_AGAIN_MS = 300_000;
const CONNECT_REST_MS = 100;

type Hello = ResponseOf<"hello">;

/**
 * Retries slow attempts until the deadline, doubling their timeout each time, and waits for a failover. Otherwise a refused connection
 * fails at once.
 * @throws TransportError, NodeError; CommandError when `stop` is aborted
 */
export async function connectWithin(node: NodeClient, timeoutMs: number, log: Pick<Logger, "warn">, stop?: AbortSignal): Promise<Hello> {
  const deadlineMs = performance.now() + timeoutMs;
  const giveUp = (): void => void node.close();
  stop?.addEventListener("abort", giveUp);
  let isFailingOver = false;
  try {
    for (let attemptMs = CONNECT_TIMEOUT_MS; ;) {
      const beginMs = performance.now();
      try {
        return await node.connect(Math.min(attemptMs, Math.max(CONNECT_REST_MS, Math.ceil(deadlineMs - beginMs))));
      } catch (error) {
        if (stop?.aborted === true) throw new CommandError(ExitStatus.failure, "interrupted while waiting for the storage node");
        isFailingOver ||= error instanceof NodeError;
        const wasSlow = performance.now() - beginMs >= SLOW_MS;
        if (!(isAway(error) && (wasSlow || isFailingOver)) || deadlineMs - performance.now() < CONNECT_REST_MS) throw error;
        if (wasSlow) {
          attemptMs *= 2;
          log.warn(
            { err: error },
            `${isFailingOver ? "no node serves the tenant yet" : "the storage node is slow to respond"}: trying again`,
          );
        } else await Bun.sleep(CONNECT_REST_MS);
      }
    }
  } finally {
    stop?.removeEventListener("abort", giveUp);
  }
}

/** Returns null during an outage. A mount that adopts a pool may start without a node, since staged data needs none. */
export async function connectIfPossible(node: NodeClient, log: Logger): Promise<Hello | null> {
  try {
    return await node.connect();
  } catch (error) {
    if (!isAway(error)) throw error;
    log.warn({ err: error }, "no storage node can be reached: the mount starts from its cache pool");
    node.connectLater();
    return null;
  }
}

/**
 * Connects a restarted mount process, and retries through an outage while applications wait. `renew` is called if the node refuses the
 * credentials, and returns whether the client has others now.
 */
export async function connectAgain(node: NodeClient, log: Logger, renew: () => Promise<boolean>): Promise<Hello> {
  for (const deadline = performance.now() + CONNECT_AGAIN_MS; ;) {
    try {
      return await node.connect();
    } catch (error) {
      const isRefused = error instanceof TransportError && (error.kind === "tls" || error.kind === "not_authorized");
      if (!(isRefused ? await renew() : isAway(error)) || performance.now() > deadline) throw error;
      log.debug({ err: error }, "no storage node can be reached: trying again");
    }
    await Bun.sleep(CONNECT_REST_MS);
  }
}
