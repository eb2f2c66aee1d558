/** Runs this node's self-check against the real disk, store and peers, and publishes the result in etcd and in the log. */

import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";
import type { EtcdWriter } from "../layout/etcd-writer.ts";
import { Key } from "../layout/key-layout.ts";
import type { NodeLease } from "../membership/node-lease.ts";
import { PeerLinks } from "../replication/peer-links.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { type ClusterHealth, clusterHealth, describeCauses } from "../state/node-health.ts";
import { freeSpaceOf, syncProbeFile } from "./disk-checks.ts";
import { SelfCheck, type StoreCheck, TICK_MS } from "./self-check.ts";

export interface HealthReporterOptions {
  readonly node: string;
  readonly directory: string;
  readonly state: ClusterState;
  readonly writer: EtcdWriter;
  readonly lease: NodeLease;
  readonly isJoined: () => boolean;
  readonly identity: () => TlsIdentity;
  /** Called at each tick while this node has a fault. */
  readonly onUnfit: () => void;
  readonly logger: Logger;
}

export class HealthReporter {
  readonly own: SelfCheck;
  readonly #options: HealthReporterOptions;
  /** Pings have their own links, which skip no node after a timeout. Otherwise one lost ping would fail the next ones too. */
  readonly #links: PeerLinks;
  #store: StoreCheck | null = null;
  #all: ClusterHealth | null = null;
  #timer: ReturnType<typeof setInterval> | undefined;
  #loggedCause = "";
  #isPublishing = false;

  constructor(options: HealthReporterOptions) {
    const { node, directory, state, identity } = options;
    this.#options = options;
    this.#links = new PeerLinks(identity, 0);
    this.own = new SelfCheck({
      node,
      peers: () => [...state.below(Key.node.below())].map(([name]) => name).filter((name) => name !== node),
      ping: (peer) => this.#links.call(state.text(Key.node(peer)) ?? "", "ping", {}),
      health: () => this.all,
      ownerOf: (tenant) => state.text(Key.owner(tenant)),
      syncDisk: () => syncProbeFile(directory),
      freeSpace: () => freeSpaceOf(directory),
      store: () => this.#store,
    });
  }

  /** The published reports, this node's included. */
  get all(): ClusterHealth {
    this.#all ??= clusterHealth(this.#options.state);
    return this.#all;
  }

  /** A key of this kind has changed. */
  changed(kind: string | undefined): void {
    if (kind === Key.health.kind || kind === Key.node.kind) this.#all = null;
  }

  start(store: StoreCheck | null): void {
    this.#store = store;
    let tickedMs = performance.now();
    this.#timer = setInterval(() => {
      this.own.tick(performance.now() - tickedMs);
      tickedMs = performance.now();
      this.#log();
      void this.#publish();
      if (this.own.faults.length > 0) this.#options.onUnfit();
    }, TICK_MS).unref();
    void this.#publish();
  }

  /**
   * Call it when a corrupt shard is found, and when it is gone. The report is published at once, because a small shard is replaced within
   * a tick, and its tenant would then return.
   */
  noteCorruption(): void {
    this.own.extendProbation();
    void this.#publish();
  }

  #log(): void {
    const cause = describeCauses(this.own.faults);
    if (cause === this.#loggedCause) return;
    this.#loggedCause = cause;
    if (cause === "") this.#options.logger.info({}, "this node is fit again");
    else this.#options.logger.error({ cause }, "this node is unfit");
  }

  async #publish(): Promise<void> {
    const { node, writer, lease, isJoined } = this.#options;
    const { report } = this.own;
    if (this.#isPublishing || !isJoined() || Bun.deepEquals(this.all.get(node), report)) return;
    this.#isPublishing = true;
    // After a failure the key still differs, and the next tick tries again.
    await writer.write([{ put: Key.health(node), value: JSON.stringify(report), lease: lease.id }]).catch(discard);
    this.#isPublishing = false;
  }

  stop(): void {
    clearInterval(this.#timer);
    this.#links.close();
  }
}
