/** Stops a node from acting on an etcd that was rolled back, and saves the facts that a recovery needs on the node's disk. */
import { existsSync } from "node:fs";
import { Serial } from "#common/async/serial.ts";
import { replaceFile } from "#common/process/replace-file.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";
import { type ClusterFile, prefixOf } from "../cluster-file.ts";
import type { EtcdClient } from "../etcd/client.ts";
import { requireKnownFormat } from "../layout/cluster-format.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import { catalogOf } from "./catalog.ts";
import { ChunksMoved, EtcdTimeline, EtcdWentBack, readSeen } from "./etcd-timeline.ts";

/** The report of a node that never returns expires after this. A running node renews its own. */
const PROBLEM_TTL_SECONDS = 3_600;

type KnownState = Pick<ClusterState, "text" | "below" | "revision">;

interface Attached {
  readonly etcd: Pick<EtcdClient, "get" | "list" | "txn" | "grantLease">;
  readonly timeline: EtcdTimeline;
  readonly state: KnownState;
}

export class EtcdWitness {
  readonly #file: ClusterFile;
  readonly #node: string;
  readonly #directory: DataDirectory;
  readonly #onWentBack: (error: Error) => void;
  /** The directory has a cluster's data from an earlier start, or from an import. */
  readonly #hasData: boolean;
  readonly #saves = new Serial();
  #attached: Attached | null = null;
  #catalog = { revision: 0, text: "" };
  #reported = { text: "", atMs: 0 };

  constructor(file: ClusterFile, node: string, directory: DataDirectory, onWentBack: (error: Error) => void) {
    this.#file = file;
    this.#node = node;
    this.#directory = directory;
    this.#onWentBack = onWentBack;
    this.#hasData = existsSync(directory.member) && directory.tenantNames().length > 0;
  }

  /**
   * Makes the member's client verify etcd after each listing and before each new lease. A member lists when it loads its state and when it becomes an
   * owner, and takes a lease when it joins. So it neither serves nor deletes a database on the word of a restored etcd. @throws Error, one line
   */
  attach(client: EtcdClient, state: KnownState): void {
    const etcd = {
      get: client.get.bind(client),
      list: client.list.bind(client),
      txn: client.txn.bind(client),
      grantLease: client.grantLease.bind(client),
      clusterId: client.clusterId.bind(client),
    };
    this.#attached = { etcd, state, timeline: new EtcdTimeline(etcd, this.#file, this.#node, readSeen(this.#directory)) };
    client.list = async (...request) => {
      const listed = await etcd.list(...request);
      await this.#verifyWithStore();
      return listed;
    };
    client.grantLease = async (...request) => {
      await this.#verifyWithStore();
      return await etcd.grantLease(...request);
    };
  }

  get #parts(): Attached {
    if (this.#attached === null) throw new Error("the node has not started");
    return this.#attached;
  }

  get timeline(): EtcdTimeline {
    return this.#parts.timeline;
  }

  /** @throws Error, one line; GrpcError */
  async requireKnownFormat(): Promise<void> {
    await requireKnownFormat(this.#parts.etcd, prefixOf(this.#file));
  }

  /** Runs before the node changes anything in etcd. @throws Error, one line; GrpcError */
  async admit(): Promise<{ isEmpty: boolean }> {
    const { timeline } = this;
    const instance = await timeline.recoveredInstance();
    if (instance !== null && instance !== this.#file.instance)
      throw new Error("--cluster: the cluster was recovered; use the file that kiseki cluster recover wrote");
    if (instance !== null && (readSeen(this.#directory)?.instance ?? instance) !== instance)
      throw new Error(`${this.#directory.path}: is from before the cluster was recovered; move it away and start with an empty directory`);
    await timeline.verify();
    await timeline.requireLatestMove();
    const isEmpty = await timeline.isEmpty();
    if (isEmpty && this.#hasData) throw new EtcdWentBack(`it is empty, and ${this.#directory.path} has tenants`);
    return { isEmpty };
  }

  /** @throws EtcdWentBack, GrpcError */
  async verify(): Promise<void> {
    await this.timeline.verify().catch((error: unknown) => {
      if (error instanceof EtcdWentBack) this.#onWentBack(error);
      throw error;
    });
  }

  /** A node that was frozen or cut off during a move of the chunks must not return with the old store. */
  async #verifyWithStore(): Promise<void> {
    await Promise.all([this.verify(), this.timeline.requireLatestMove()]).catch((error: unknown) => {
      if (error instanceof ChunksMoved) this.#onWentBack(error);
      throw error;
    });
  }

  /** Saves the timeline and the catalog on the node's disk, if they have changed. @throws system errors */
  save(): Promise<void> {
    return this.#saves.run(() => this.#save());
  }

  async #save(): Promise<void> {
    const { timeline, state } = this.#parts;
    await timeline.save(this.#directory);
    const { revision } = state;
    if (revision === this.#catalog.revision) return;
    const text = `${JSON.stringify(catalogOf(state, this.#node))}\n`;
    if (text !== this.#catalog.text) await replaceFile(this.#directory.catalog, text);
    this.#catalog = { revision, text };
  }

  /** Tells `kiseki cluster status`, which reads only etcd. @throws GrpcError */
  async report(problems: readonly string[]): Promise<void> {
    const { etcd, state } = this.#parts;
    const key = Key.problem(this.#node);
    const text = problems.join("; ");
    const atMs = performance.now();
    if (text === "") {
      if (state.text(key) !== null) await etcd.txn([], [{ remove: prefixOf(this.#file) + key }]);
    } else if (text !== this.#reported.text || atMs - this.#reported.atMs > (PROBLEM_TTL_SECONDS * 1_000) / 2) {
      const { id } = await etcd.grantLease(PROBLEM_TTL_SECONDS);
      await etcd.txn([], [{ put: prefixOf(this.#file) + key, value: text, lease: id }]);
    } else return;
    this.#reported = { text, atMs };
  }
}
