/**
 * Replicates the tenants' wrapped data keys. They never enter etcd, which keeps old revisions. etcd has only their number (keys/<tenant>), and
 * nodes fetch missing keys from each other. A key is valid once a quorum of the tenant's replicas has it. Shredding completes when every
 * live replica has destroyed the keys; an absent one finds shredded/<tenant> before it serves.
 * keyquorum/<tenant> records how many keys have reached a quorum, so that they stay valid while new replicas lack them.
 *
 * A node that failed before it recorded a new key in etcd has an invalid key, whose number may have been reused. keymark/<tenant>
 * identifies the valid keys. It is updated only by compare-and-swap, so each value extends the previous one.
 *
 * This class also gives clients the identity of the data, which is the cluster's on every node. Every acknowledged change is in etcd, so a
 * failover loses nothing.
 */

import { createHash } from "node:crypto";
import { pollUntil } from "#common/async/poll.ts";
import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { NodeDatabase } from "#node/datadir/node-database.ts";
import type { Change } from "../etcd/messages.ts";
import { Key } from "../layout/key-layout.ts";
import type { ClusterState } from "../state/cluster-state.ts";

/** Other nodes have this long to fetch a new key, or to destroy all. */
const SPREAD_TIMEOUT_MS = 10_000;
const SPREAD_POLL_MS = 10;
const FETCH_RETRY_MS = 500;
const SHREDDED = "shredded";

interface WrappedKey {
  epoch: number;
  wrapped: Uint8Array;
}

export interface ClusterKeysOptions {
  readonly database: NodeDatabase;
  readonly instance: Uint8Array;
  readonly node: string;
  readonly state: ClusterState;
  readonly replicasOf: (tenant: string) => string[];
  /** Changes that need no owner. */
  readonly write: (changes: readonly Change[]) => Promise<void>;
  /** Like write, conditional on keymark/<tenant> being unchanged. */
  readonly writeMark: (tenant: string, changes: readonly Change[]) => Promise<void>;
  /** From the node at this address. */
  readonly fetch: (address: string, tenant: string) => Promise<WrappedKey[]>;
  /** Destroys this node's copy of the keys. */
  readonly shredHere: (tenant: string) => void;
  readonly logger: Logger;
}

function markOf(keys: readonly WrappedKey[]): string {
  const hash = createHash("sha256");
  for (const { epoch, wrapped } of keys) hash.update(`${epoch} ${wrapped.length} `).update(wrapped);
  return hash.digest("hex");
}

export class ClusterKeys {
  readonly instance: Uint8Array;
  readonly start: { readonly number: number; readonly id: Uint8Array };
  readonly #options: ClusterKeysOptions;
  readonly #fetching = new Set<string>();
  #stopped = false;

  constructor(options: ClusterKeysOptions) {
    this.#options = options;
    this.instance = options.instance;
    this.start = { number: 1, id: options.instance };
  }

  /** The number of keys according to etcd. */
  #total(tenant: string): number {
    return Number(this.#options.state.text(Key.keys(tenant)) ?? 0);
  }

  /** Whether `keys` begins with the valid keys. There is no mark if no key was added since an import. */
  #fits(tenant: string, keys: readonly WrappedKey[]): boolean {
    const total = this.#total(tenant);
    const mark = this.#options.state.text(Key.keymark(tenant));
    return keys.length >= total && (mark === null || markOf(keys.slice(0, total)) === mark);
  }

  /** The number of valid keys on this node. Unless it has all, this is an upper bound. */
  #count(tenant: string): number {
    const keys = this.#options.database.keys(tenant);
    const total = this.#total(tenant);
    return this.#fits(tenant, keys) ? total : Math.max(0, Math.min(keys.length, total - 1));
  }

  /** The number of keys that a quorum of the tenant's replicas has. */
  #spread(tenant: string): number {
    const { replicasOf, state, node } = this.#options;
    const replicas = replicasOf(tenant);
    const counts = replicas.map((replica) =>
      replica === node ? this.#count(tenant) : Number(state.text(Key.hasKeys(replica, tenant)) ?? 0),
    );
    return counts.sort((a, b) => b - a)[Math.floor(replicas.length / 2)] ?? 0;
  }

  #recordedSpread(tenant: string): number {
    return Number(this.#options.state.text(Key.keyquorum(tenant)) ?? 0);
  }

  keys(tenant: string): WrappedKey[] {
    return this.#options.database
      .keys(tenant)
      .slice(0, Math.max(this.#spread(tenant), Math.min(this.#count(tenant), this.#recordedSpread(tenant))));
  }

  /** All keys on this node, for other nodes. */
  keysHere(tenant: string): WrappedKey[] {
    return this.#options.database.keys(tenant);
  }

  /** Whether this node has all keys that it needs to serve the tenant. */
  isComplete(tenant: string): boolean {
    const { database } = this.#options;
    return database.isShredded(tenant) || this.#fits(tenant, database.keys(tenant));
  }

  /** @throws NodeError "exists"; "io" when too few nodes could be reached */
  async addKey(tenant: string, epoch: number, wrapped: Uint8Array): Promise<void> {
    const { database, node, writeMark } = this.#options;
    if (!this.isComplete(tenant)) throw new NodeError("io", "this node is still fetching the tenant's data keys");
    const exists = database.keys(tenant).some((key) => key.epoch === epoch);
    if (!exists) database.addKey(tenant, epoch, wrapped);
    const keys = database.keys(tenant);
    const count = String(keys.length);
    await writeMark(tenant, [
      { put: Key.hasKeys(node, tenant), value: count },
      { put: Key.keys(tenant), value: count },
      { put: Key.keymark(tenant), value: markOf(keys) },
    ]).catch(unreached);
    const isSpread = await this.#wait(() => this.#count(tenant) >= keys.length && this.#spread(tenant) >= keys.length);
    if (!isSpread) throw new NodeError("io", "a new data key needs a quorum of nodes, and too few can be reached");
    // Another node's key may have replaced this one.
    const isThis = database.keys(tenant).some((key) => key.epoch === epoch && Buffer.compare(key.wrapped, wrapped) === 0);
    if (exists || !isThis) throw new NodeError("exists", `key epoch ${epoch} exists`);
  }

  async #publish(tenant: string, has: string, ...more: Change[]): Promise<void> {
    const { write, node } = this.#options;
    await write([{ put: Key.hasKeys(node, tenant), value: has }, ...more]).catch(unreached);
  }

  async #wait(isDone: () => boolean): Promise<boolean> {
    await pollUntil(() => this.#stopped || isDone(), { everyMs: SPREAD_POLL_MS, timeoutMs: SPREAD_TIMEOUT_MS });
    return isDone();
  }

  /** Reconciles this node's keys with etcd, after a change of keys/<tenant> or shredded/<tenant> or a possible failure. */
  changed(tenant: string): void {
    if (this.#stopped) return;
    const { state, database, shredHere, node, write, logger } = this.#options;
    const has = state.text(Key.hasKeys(node, tenant));
    if (state.text(`${SHREDDED}/${tenant}`) !== null) {
      try {
        if (!database.isShredded(tenant)) shredHere(tenant);
      } catch (error) {
        logger.warn({ tenant, err: error }, "cannot destroy the shredded tenant's keys on this node; retrying");
        return;
      }
      if (has !== SHREDDED) this.#publish(tenant, SHREDDED).catch(() => undefined);
    } else if (!this.isComplete(tenant)) void this.#fetch(tenant);
    else {
      const count = this.#count(tenant);
      if (count > 0 && has !== String(count)) this.#publish(tenant, String(count)).catch(() => undefined);
      // Only a node with all keys knows that they are the valid ones.
      if (count > this.#recordedSpread(tenant) && this.#spread(tenant) >= count)
        write([{ put: Key.keyquorum(tenant), value: String(count) }]).catch(() => undefined);
    }
  }

  async #fetch(tenant: string): Promise<void> {
    const { state, node, database, fetch, replicasOf, logger } = this.#options;
    if (this.#fetching.has(tenant) || !replicasOf(tenant).includes(node)) return;
    this.#fetching.add(tenant);
    for (let isLogged = false; !this.#stopped && !this.isComplete(tenant); await Bun.sleep(FETCH_RETRY_MS)) {
      for (const [other, address] of state.below(Key.node.below())) {
        if (other === node || this.isComplete(tenant)) continue;
        const keys = await fetch(address, tenant).catch((): WrappedKey[] => []);
        if (this.#stopped) return;
        // Keys that were shredded meanwhile must not be restored.
        if (database.isShredded(tenant)) break;
        try {
          if (this.#fits(tenant, keys)) database.setKeys(tenant, keys.slice(0, this.#total(tenant)));
        } catch (error) {
          if (!isLogged) logger.warn({ tenant, err: error }, "cannot store the tenant's data keys on this node; retrying");
          isLogged = true;
        }
      }
      if (this.isComplete(tenant)) break;
      if (!isLogged)
        logger.warn(
          { tenant },
          "no reachable node has all of the tenant's data keys; this node cannot serve the tenant until it has fetched them",
        );
      isLogged = true;
    }
    this.#fetching.delete(tenant);
    this.changed(tenant);
  }

  /** Call after the local keys are destroyed. Resolves when all live replicas have destroyed theirs. @throws NodeError "io" */
  async shredEverywhere(tenant: string): Promise<void> {
    const { state, replicasOf } = this.#options;
    await this.#publish(tenant, SHREDDED, { put: `${SHREDDED}/${tenant}`, value: "" });
    const left = (): string[] =>
      replicasOf(tenant).filter((node) => state.text(Key.node(node)) !== null && state.text(Key.hasKeys(node, tenant)) !== SHREDDED);
    if (await this.#wait(() => left().length === 0)) return;
    throw new NodeError(
      "io",
      `node ${left().join(", ")} has not confirmed that it destroyed the keys; it will destroy them before it serves any client`,
    );
  }

  isShredded(tenant: string): boolean {
    return this.#options.database.isShredded(tenant) || this.#options.state.text(`${SHREDDED}/${tenant}`) !== null;
  }

  knowsStart(id: Uint8Array): boolean {
    return Buffer.compare(id, this.instance) === 0;
  }

  recoveredSince(): null {
    return null;
  }

  stop(): void {
    this.#stopped = true;
  }
}

/** @throws NodeError "io" */
function unreached(error: unknown): never {
  throw new NodeError("io", "etcd can't be reached", { cause: error });
}
