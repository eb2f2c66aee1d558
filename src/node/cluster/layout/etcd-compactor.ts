/** Discards etcd's old revisions, which would otherwise fill its quota. */

import type { Logger } from "#common/log.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { isAccessDenied } from "../etcd/grpc.ts";

/** Revisions are kept for this many ticks (30 s of housekeeping), so that a watch can resume after a short outage. */
const HISTORY_TICKS = 15;
/** Ticks until a denied compaction is tried again (5 minutes): an operator may have granted the role. */
const DENIED_TICKS = 150;

export class EtcdCompactor {
  readonly #etcd: Pick<EtcdClient, "compact">;
  readonly #logger: Logger;
  readonly #revisions: number[] = [];
  #compacted = 0;
  #ticksToSkip = 0;
  #isDenialLogged = false;

  constructor(etcd: Pick<EtcdClient, "compact">, logger: Logger) {
    this.#etcd = etcd;
    this.#logger = logger;
  }

  /** `revision` is the newest that this node knows. `isResponsible` marks the one node that compacts for all. @throws GrpcError */
  async tick(revision: number, isResponsible: boolean): Promise<void> {
    this.#revisions.push(revision);
    const old = this.#revisions.length > HISTORY_TICKS ? this.#revisions.shift() : undefined;
    if (this.#ticksToSkip-- > 0 || !isResponsible || old === undefined || old <= this.#compacted) return;
    try {
      await this.#etcd.compact(old);
      this.#compacted = old;
    } catch (error) {
      // Compaction needs the role root from etcd 3.4.42, 3.5.28 and 3.6.9.
      if (!isAccessDenied(error)) throw error;
      this.#ticksToSkip = DENIED_TICKS;
      if (this.#isDenialLogged) return;
      this.#isDenialLogged = true;
      this.#logger.warn(
        { err: error },
        "etcd denies compaction, so its history grows: grant the nodes' user the role root, or start etcd with --auto-compaction-retention=5m",
      );
    }
  }
}
