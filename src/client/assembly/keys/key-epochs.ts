/**
 * Loads the keys of epochs that another client starts (kiseki tenant rotate). This happens at the next periodic key check, or before the
 * first record of such an epoch is decrypted.
 *
 * Checking records is enough, because a chunk's epoch is never newer than that of the record that refers to it: a client adds the key to
 * its ring first, and encrypts the record last.
 */

import { type KeyRing, type WrappedKey, wipeMaterial } from "#client/crypto/key-ring.ts";
import { epochOfRecord } from "#client/crypto/record-seal.ts";
import type { TransferPool } from "#client/transfer/transfer-pool.ts";
import type { Logger } from "#common/log.ts";
import type { InodeBundle, OpName, ResponseOf, StoredRecord } from "#common/protocol/messages.ts";
import { isNamespaceEpoch } from "#common/protocol/model/namespace-epochs.ts";
import { replacesKek } from "#common/protocol/model/replaced-keys.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import type { PoolKeys } from "./pool-keys.ts";

export interface KeyEpochsOptions {
  readonly node: NodeClient;
  readonly keys: KeyRing;
  readonly transfer: TransferPool;
  readonly poolKeys: PoolKeys | null;
  /** Called after keys were added to the ring. */
  readonly onNew: () => void;
  readonly log: Logger;
}

export class KeyEpochs {
  readonly #options: KeyEpochsOptions;
  #fetching: Promise<void> | null = null;
  /** The tenant's first namespace epoch may have started since the keys were fetched. */
  #mayLackFirst = false;
  /** Epochs whose keys failed to unwrap, and are already logged. */
  readonly #refused = new Set<number>();

  constructor(options: KeyEpochsOptions) {
    this.#options = options;
  }

  /** Implements NodeClient's beforeResponse. Fetches the keys if the response has a record of an unknown epoch, and else returns null. */
  before(op: OpName, response: ResponseOf<OpName>): Promise<void> | null {
    switch (op) {
      case "lookup": {
        const { dentry, inode } = response as ResponseOf<"lookup">;
        return this.#knows(dentry) && this.#knowsAllOf(inode) ? null : this.#ask();
      }
      case "inode":
        return this.#knowsAllOf((response as ResponseOf<"inode">).inode) ? null : this.#ask();
      case "queueFetch": {
        const { inode, records } = response as ResponseOf<"queueFetch">;
        return this.#knowsAllOf(inode) && records.every((record) => this.#knows(record)) ? null : this.#ask();
      }
      case "rangeGlimpse": {
        const { file, reports } = response as ResponseOf<"rangeGlimpse">;
        return this.#knowsAllOf(file.inode) && reports.every((value) => this.#knows({ value })) ? null : this.#ask();
      }
      case "rangeLease": {
        const grant = response as ResponseOf<"rangeLease">;
        const { inode = null, region = null } = grant.file ?? {};
        // Grants must keep their order, so this one does not wait. The mount then fetches the file separately.
        if (!this.#knowsAllOf(inode) || (region?.omittedBytes === 0 && !this.#knows(region.record))) delete grant.file;
        return null;
      }
      case "list": {
        const { entries } = response as ResponseOf<"list">;
        return entries.every(({ dentry, inode }) => this.#knows(dentry) && this.#knowsAllOf(inode)) ? null : this.#ask();
      }
      case "get":
        return (response as ResponseOf<"get">).records.every((record) => this.#knows(record)) ? null : this.#ask();
      case "range":
        return (response as ResponseOf<"range">).records.every(({ record }) => this.#knows(record)) ? null : this.#ask();
      default:
        return null;
    }
  }

  #knows(record: Pick<StoredRecord, "value"> | null): boolean {
    const epoch = record === null ? null : epochOfRecord(record.value);
    return epoch === null || this.#options.keys.has(epoch);
  }

  #knowsAllOf(inode: InodeBundle | null): boolean {
    return inode === null || (this.#knows(inode.attr) && this.#knows(inode.region0));
  }

  /** Call after a reconnect: the node closes a tenant's connections when its first namespace epoch starts. */
  reconnected(): void {
    const { keys } = this.#options;
    this.#mayLackFirst = !keys.isWiped && !isNamespaceEpoch(keys.newestEpoch);
    // The periodic check repeats it after a failure.
    this.checkFirst()?.catch(() => undefined);
  }

  /** Resolves when the ring has the tenant's first namespace epoch, if one exists. null: that is already so. */
  checkFirst(): Promise<void> | null {
    return this.#mayLackFirst ? this.#ask() : null;
  }

  async #ask(): Promise<void> {
    this.#fetching ??= this.#options.node
      .call("keyList", {})
      .then(({ response }) => {
        this.#mayLackFirst = false;
        this.restore(response.keys);
      })
      .finally(() => {
        this.#fetching = null;
      });
    await this.#fetching;
  }

  /** Adds the new keys from the node's list. */
  restore(wrapped: readonly WrappedKey[]): void {
    const { keys, transfer, poolKeys, onNew, log } = this.#options;
    if (keys.isWiped || wrapped.every(({ epoch }) => keys.has(epoch))) return;
    if (wrapped.some((key) => !keys.has(key.epoch) && replacesKek(key))) {
      // Only a client that has started without a node, or during the replacement, has a valid certificate and the former KEK.
      log.error({}, "the tenant's key was replaced, so this client leaves the node; unmount, and mount with the new credentials");
      this.#options.node.abandon();
      return;
    }
    let isNew = false;
    for (const key of wrapped) {
      try {
        isNew = keys.add(key) || isNew;
      } catch (error) {
        // Anyone with the tenant's TLS key can store a bogus key. No holder of the KEK has encrypted anything under it.
        if (!this.#refused.has(key.epoch)) log.error({ err: error, epoch: key.epoch }, "cannot decrypt a new data key: ignoring it");
        this.#refused.add(key.epoch);
      }
    }
    if (!isNew) return;
    const material = keys.export();
    transfer.addKeys(material);
    wipeMaterial(material);
    onNew();
    log.info({ epoch: keys.newestEpoch }, "a new data key is in use: it encrypts all further writes");
    const usable = wrapped.filter(({ epoch }) => keys.has(epoch));
    poolKeys?.keepDataKeys(usable).catch((error) => {
      log.warn(
        { err: error },
        "cannot store the new data key in the pool: a mount that adopts the pool needs a storage node to read new data",
      );
    });
  }
}
