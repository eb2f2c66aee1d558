/**
 * Decides when a client's caches are wiped: after a long outage (connection-watch.ts), when the tenant's keys are destroyed
 * (key-health.ts), or on request. Each cache registers a wiper.
 */

import type { WrappedKey } from "#client/crypto/key-ring.ts";
import type { WaitMode } from "#common/config/mount-config.ts";
import type { Logger } from "#common/log.ts";
import { ConnectionWatch, type WatchedNode } from "./connection-watch.ts";
import { KeyHealth, type KeySource } from "./key-health.ts";
import { NodeWait, type WaitedNode } from "./node-wait.ts";

export type WipeReason = "disconnected" | "revoked" | "requested";
/** A function that wipes one cache. Its errors are logged. */
export type Wiper = (reason: WipeReason) => Promise<void> | void;

export interface LifecycleOptions {
  readonly node: WatchedNode & KeySource & WaitedNode;
  readonly waitMode: WaitMode;
  readonly maxDisconnectMs: number;
  readonly keyHealthIntervalMs: number;
  /** Receives the node's list of the tenant's keys at each interval. */
  readonly onKeys: (keys: readonly WrappedKey[]) => void;
  readonly log: Logger;
}

export class Lifecycle implements Disposable {
  readonly watch: ConnectionWatch;
  readonly wait: NodeWait;
  readonly #health: KeyHealth;
  readonly #log: Logger;
  readonly #wipers: Wiper[] = [];
  readonly #namespaceWipers: ((ns: string) => Promise<void>)[] = [];
  /** Wipes so far. */
  readonly wipes: Record<WipeReason, number> = { disconnected: 0, revoked: 0, requested: 0 };
  #revoked = false;
  #wiping: Promise<void> = Promise.resolve();

  constructor({ node, waitMode, maxDisconnectMs, keyHealthIntervalMs, onKeys, log }: LifecycleOptions) {
    this.#log = log;
    this.#health = new KeyHealth(node, keyHealthIntervalMs, onKeys, () => this.revoke());
    this.watch = new ConnectionWatch({
      node,
      maxDisconnectMs,
      onExpired: (silentMs) => {
        log.warn({ seconds: Math.floor(silentMs / 1_000) }, "no storage node has responded for too long: wiping the caches");
        this.#wipe("disconnected");
      },
      onBack: () => log.info({}, "a storage node responds again; the caches restart empty"),
    });
    this.wait = new NodeWait(waitMode, maxDisconnectMs, this.watch, node);
  }

  /** Wipers start in registration order. Each runs up to its first await before the next starts. */
  onWipe(wiper: Wiper): void {
    this.#wipers.push(wiper);
  }

  /** Registers the wiper of a cache above L1. `ns`: the original name of a namespace that was deleted permanently. */
  onNamespaceWipe(wiper: (ns: string) => Promise<void>): void {
    this.#namespaceWipers.push(wiper);
  }

  async wipeNamespace(ns: string): Promise<void> {
    for (const wiper of this.#namespaceWipers) await wiper(ns);
  }

  get isRevoked(): boolean {
    return this.#revoked;
  }

  /** Wipes everything and stops serving, because the tenant's keys were destroyed. */
  revoke(): void {
    if (this.#revoked) return;
    this.#revoked = true;
    this.stop();
    this.#log.error({}, "the tenant was shredded and its keys are destroyed: wiping the caches; every request now fails with EKEYREVOKED");
    this.#wipe("revoked");
  }

  /** Wipes on request (kiseki cache wipe), and resolves when done. */
  async wipe(): Promise<void> {
    this.#wipe("requested");
    await this.#wiping;
  }

  /** Resolves when nothing is being wiped. */
  async wiped(): Promise<void> {
    await this.#wiping;
  }

  stop(): void {
    this.watch.stop();
    this.#health.stop();
  }

  [Symbol.dispose](): void {
    this.stop();
  }

  #wipe(reason: WipeReason): void {
    this.wipes[reason]++;
    const wipes = this.#wipers.map(async (wiper) => {
      try {
        await wiper(reason);
      } catch (error) {
        this.#log.error({ err: error, reason }, "a cache could not be wiped");
      }
    });
    this.#wiping = Promise.all([this.#wiping, ...wipes]).then(() => {
      this.#log.info({ reason }, "the caches are wiped");
    });
  }
}
