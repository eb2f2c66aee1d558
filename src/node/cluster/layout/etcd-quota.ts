/**
 * Handles an etcd at its quota, which refuses every write. Most of its size is then old revisions and free pages. Nodes may always compact and
 * defragment it, because the etcd is dedicated to kiseki and cannot be written anyway. Live keys are never deleted.
 *
 *     free       writes are accepted
 *     making     one node frees space, and writes wait a few seconds
 *     full       that was not enough: writes fail with ENOSPC, reads work, and the node keeps retrying
 */

import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { isAccessDenied, isOutOfSpace } from "../etcd/grpc.ts";

/** Longest wait of a write for free space. Applications can fail after 30 s without a response. */
const MAKING_MS = 8_000;
/** Interval of the probe for free space. */
const LOOK_MS = 500;
/** Interval between attempts to free space. */
const AGAIN_MS = 5_000;
/** The size of a full log transaction. A smaller probe could fit when that does not. */
const PROBE_BYTES = 64 * 1024;

export interface EtcdQuotaOptions {
  readonly etcd: Pick<EtcdClient, "txn" | "freeSpace">;
  /** A key that the probe writes and deletes. */
  readonly probeKey: string;
  /** Whether this is the one node that frees space. */
  readonly isMaker: () => boolean;
  readonly logger: Logger;
}

export class EtcdQuota {
  readonly #options: EtcdQuotaOptions;
  #state: "free" | "making" | "full" = "free";
  #stopped = false;

  constructor(options: EtcdQuotaOptions) {
    this.#options = options;
  }

  get isFull(): boolean {
    return this.#state === "full";
  }

  /** @throws NodeError "no_space" */
  require(): void {
    if (this.isFull) throw new NodeError("no_space", "the cluster's etcd is at its quota");
  }

  /** Call when etcd has refused a write because of its quota. */
  refused(): void {
    if (this.#state === "free") void this.#make();
  }

  /** Returns the result of a request that may write, and notes a refusal because of the quota. */
  observe<T>(request: Promise<T>): Promise<T> {
    return request.catch((error: unknown) => {
      if (isOutOfSpace(error)) this.refused();
      throw error;
    });
  }

  async #make(): Promise<void> {
    const { etcd, isMaker, logger } = this.#options;
    this.#state = "making";
    const begunMs = performance.now();
    let madeMs = Number.NEGATIVE_INFINITY;
    while (!this.#stopped) {
      if (isMaker() && performance.now() - madeMs > AGAIN_MS) {
        await etcd.freeSpace().catch((error: unknown) => {
          const remedy = isAccessDenied(error)
            ? ": grant the nodes' user the role root, or run etcdctl compact, defrag and alarm disarm"
            : "";
          logger.error({ err: error }, `etcd is at its quota, and can't be defragmented${remedy}`);
        });
        madeMs = performance.now();
      }
      if (await this.#hasSpace()) break;
      if (this.#state === "making" && performance.now() - begunMs > MAKING_MS) {
        this.#state = "full";
        logger.error({}, "etcd is at its quota even after defragmentation: applications get ENOSPC until space is freed");
      }
      await Bun.sleep(LOOK_MS);
    }
    this.#state = "free";
    logger.info({ seconds: Math.round((performance.now() - begunMs) / 1_000) }, "etcd was at its quota and accepts changes again");
  }

  async #hasSpace(): Promise<boolean> {
    const { etcd, probeKey } = this.#options;
    try {
      await etcd.txn([], [{ put: probeKey, value: new Uint8Array(PROBE_BYTES) }]);
      await etcd.txn([], [{ remove: probeKey }]);
      return true;
    } catch (error) {
      discard(error);
      return false;
    }
  }

  stop(): void {
    this.#stopped = true;
  }
}
