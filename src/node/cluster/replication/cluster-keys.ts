/**
 * Keeps this node's copy of the tenants' wrapped data keys equal to the list that etcd describes (key-record.ts). It takes the list from
 * an owner's offer (key-changes.ts), or else fetches it from another node. Shredding completes when every live replica has destroyed the
 * keys; an absent one finds shredded/<tenant> before it serves.
 *
 * This class also gives clients the identity of the data, which is the cluster's on every node. Every acknowledged change is in etcd, so a
 * failover loses nothing.
 */

import { pollUntil } from "#common/async/poll.ts";
import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { StoredKey } from "#common/protocol/messages/keys.ts";
import { Key } from "../layout/key-layout.ts";
import { KeyChanges, type KeyChangesOptions, SPREAD_POLL_MS, SPREAD_TIMEOUT_MS, storeOffer } from "./key-changes.ts";
import { KeyRecord, markOf } from "./key-record.ts";

const FETCH_RETRY_MS = 500;
const SHREDDED = "shredded";

export interface ClusterKeysOptions extends KeyChangesOptions {
  readonly instance: Uint8Array;
  /** Fetches the keys of the node at this address. */
  readonly fetch: (address: string, tenant: string) => Promise<StoredKey[]>;
  /** Destroys this node's copy of the keys. */
  readonly shredHere: (tenant: string) => void;
  readonly logger: Logger;
}

export class ClusterKeys {
  readonly instance: Uint8Array;
  readonly start: { readonly number: number; readonly id: Uint8Array };
  readonly #options: ClusterKeysOptions;
  readonly #changes: KeyChanges;
  readonly #fetching = new Set<string>();
  #stopped = false;

  constructor(options: ClusterKeysOptions) {
    this.#options = options;
    this.#changes = new KeyChanges(options);
    this.instance = options.instance;
    this.start = { number: 1, id: options.instance };
  }

  #recordOf(tenant: string): KeyRecord {
    return new KeyRecord(this.#options, tenant);
  }

  keys(tenant: string): StoredKey[] {
    return this.#changes.visible(this.#recordOf(tenant));
  }

  /** The keys on this node, for other nodes and for backups. It omits a key that etcd is known to lack. */
  keysHere(tenant: string): StoredKey[] {
    const record = this.#recordOf(tenant);
    const { stored } = record;
    return record.mark !== null && record.fits(stored) ? stored.slice(0, record.total) : stored;
  }

  /** Whether this node has all keys that it needs to serve the tenant. */
  isComplete(tenant: string): boolean {
    const { database } = this.#options;
    return database.isShredded(tenant) || this.#recordOf(tenant).fits(database.keys(tenant));
  }

  /** @throws as KeyChanges.add */
  prepareKey(tenant: string, key: StoredKey): Promise<void> {
    return this.#changes.prepare(this.#recordOf(tenant), key);
  }

  /** @throws as KeyChanges.add */
  addKey(tenant: string, epoch: number, wrapped: Uint8Array): Promise<void> {
    return this.#changes.add(this.#recordOf(tenant), { epoch, wrapped });
  }

  /** Stores an owner's offer durably. @throws NodeError */
  acceptOffer(tenant: string, keys: readonly StoredKey[]): void {
    storeOffer(this.#options, this.#recordOf(tenant), keys);
  }

  async #publish(tenant: string, has: string): Promise<void> {
    const { writer, node } = this.#options;
    await writer.write([{ put: Key.hasKeys(node, tenant), value: has }]).catch(unreached);
  }

  async #wait(isDone: () => boolean): Promise<boolean> {
    await pollUntil(() => this.#stopped || isDone(), { everyMs: SPREAD_POLL_MS, timeoutMs: SPREAD_TIMEOUT_MS });
    return isDone();
  }

  /** Reconciles this node's keys with etcd, after a change of keys/<tenant> or shredded/<tenant> or a possible failure. */
  changed(tenant: string): void {
    if (this.#stopped) return;
    const { state, database, shredHere, node, logger } = this.#options;
    const has = state.text(Key.hasKeys(node, tenant));
    if (state.text(Key.shredded(tenant)) !== null) {
      try {
        if (!database.isErased(tenant)) shredHere(tenant);
      } catch (error) {
        logger.warn({ tenant, err: error }, "cannot destroy the shredded tenant's keys on this node; retrying");
        return;
      }
      if (has !== SHREDDED) this.#publish(tenant, SHREDDED).catch(discard);
      return;
    }
    if (database.isShredded(tenant)) return;
    const record = this.#recordOf(tenant);
    const { total, mark } = record;
    try {
      if (!this.isComplete(tenant) && mark !== null) this.#adopt(record, database.offers.get(tenant, mark));
    } catch (error) {
      // The fetch below meets the same fault of the disk, and logs it.
      discard(error);
    }
    if (!this.isComplete(tenant)) return void this.#fetch(record);
    if (Number(has) !== total) this.#publish(tenant, String(total)).catch(discard);
    // Only a node with all keys knows that they are the valid ones.
    if (total > record.committed && record.spread >= total) record.confirm().catch(discard);
  }

  /** Makes `keys` the tenant's, if they are the list that this node lacks. A shredded tenant lacks none. */
  #adopt(record: KeyRecord, keys: readonly StoredKey[]): void {
    const { database } = this.#options;
    if (this.isComplete(record.tenant) || !record.fits(keys)) return;
    database.replaceKeys(record.tenant, keys.slice(0, record.total));
    database.offers.deleteUpTo(record.tenant, record.committed);
  }

  async #fetch(record: KeyRecord): Promise<void> {
    const { state, node, fetch, logger } = this.#options;
    const { tenant } = record;
    if (this.#fetching.has(tenant) || !record.replicas.includes(node)) return;
    this.#fetching.add(tenant);
    for (let isLogged = false; !this.#stopped && !this.isComplete(tenant); await Bun.sleep(FETCH_RETRY_MS)) {
      const { mark } = record;
      const marks = new Map<string, string>();
      for (const [other, address] of state.below(Key.node.below())) {
        if (other === node || this.isComplete(tenant)) continue;
        const keys = await fetch(address, tenant).catch((error: unknown): StoredKey[] => discard(error) ?? []);
        if (this.#stopped) return;
        marks.set(other, markOf(keys));
        try {
          this.#adopt(record, keys);
        } catch (error) {
          if (!isLogged) logger.warn({ tenant, err: error }, "cannot store the tenant's data keys on this node; retrying");
          isLogged = true;
        }
      }
      if (this.isComplete(tenant)) break;
      if (
        record.mark === mark &&
        this.#isAbandoned(record, marks) &&
        (await record.withdrawTo(record.stored).catch((error: unknown) => discard(error) ?? false))
      )
        logger.warn({ tenant }, "the tenant's owner was lost before a quorum had its new data key; the unused key is withdrawn");
      else if (!isLogged)
        logger.warn(
          { tenant },
          "no reachable node has all of the tenant's data keys; this node cannot serve the tenant until it has fetched them",
        );
      isLogged = true;
    }
    this.#fetching.delete(tenant);
    this.changed(tenant);
  }

  /**
   * Whether the keys that this node lacks were only announced, by an owner that is gone. The proof is that too many replicas have exactly
   * this node's list for the others to be a quorum. An empty disk proves nothing. `marks` has the lists of the other nodes.
   */
  #isAbandoned(record: KeyRecord, marks: ReadonlyMap<string, string>): boolean {
    const { state, node } = this.#options;
    const { stored, replicas } = record;
    const isAnnounced = stored.length >= Math.max(1, record.committed) && stored.length < record.total;
    if (!isAnnounced || record.isShredded || state.text(Key.owner(record.tenant)) !== null) return false;
    const witnesses = replicas.filter(
      (replica) => record.reportedBy(replica) === stored.length && (replica === node || marks.get(replica) === markOf(stored)),
    );
    return replicas.length - witnesses.length < record.quorum;
  }

  /** Makes every node destroy the tenant's keys, whatever becomes of this one. @throws NodeError "io" */
  async announceShred(tenant: string): Promise<void> {
    await this.#options.writer.write([{ put: Key.shredded(tenant), value: "" }]).catch(unreached);
  }

  /** Resolves when all live replicas have destroyed the keys. @throws NodeError "io" */
  async untilShredded(tenant: string): Promise<void> {
    const { state, replicasOf } = this.#options;
    const left = (): string[] =>
      replicasOf(tenant).filter((node) => state.text(Key.node(node)) !== null && state.text(Key.hasKeys(node, tenant)) !== SHREDDED);
    if (await this.#wait(() => left().length === 0)) return;
    throw new NodeError(
      "io",
      `node ${left().join(", ")} has not confirmed that it destroyed the keys; it will destroy them before it serves any client`,
    );
  }

  isShredded(tenant: string): boolean {
    return this.#recordOf(tenant).isShredded;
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
