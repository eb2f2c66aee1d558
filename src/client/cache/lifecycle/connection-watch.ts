/**
 * Tracks the time since a storage node last responded, and derives two states:
 *
 *     outage     the connection has been lost for some seconds. Cached data and metadata are served beyond their expiry
 *     expired    no response for the policy's max_disconnect_seconds. The caches are wiped once, and reads fail until a node is back
 *
 * A node that is only slow causes neither: requests wait for it. Heartbeats (common/transport/rpc-client/heartbeat.ts) cover idle periods.
 */

import { uptime } from "node:os";
import { Ticker } from "#common/async/ticker.ts";

/**
 * The time without a connection after which an outage begins. A restarting node is back by then, so requests wait that long. The 5-second
 * leases have also expired, so others may change files.
 */
const OUTAGE_AFTER_MS = 5_000;
/** The outage starts after this fraction of max_disconnect, if that is sooner. */
const OUTAGE_AFTER_PART = 0.5;
const TICK_MAX_MS = 500;
/** The longest tick interval while connected, when no outage is about to begin. */
const CONNECTED_TICK_MAX_MS = 1_000;
const TICKS_PER_LIMIT = 10;
/** Extra pings. Heartbeats, every second or two, are too rare for the shortest limits. */
const PINGS_PER_LIMIT = 3;
/** Rounding tolerance between the monotonic clock and uptime(), which also counts suspend. */
const CLOCK_SLACK_MS = 2_000;
/** Ticks this far apart mean that the process has not run. A shorter pause and the gap between two heartbeats add up to no outage. */
const PAUSED_AFTER_MS = 2_500;
/** A tick this late means that the process was frozen or the machine asleep. */
const FROZEN_AFTER_MS = 5_000;
/** After a freeze, the node gets this long to respond before calls fail: it may have been there all the time. */
const THAW_MS = 30_000;

/** The part of NodeClient (common/transport/rpc-client/node-client.ts) that is watched. */
export interface WatchedNode {
  readonly connected: boolean;
  /** The performance.now() of the node's last response. */
  readonly lastResponseAtMs: number;
  call(op: "ping", request: Record<string, never>, options: { timeoutMs: number }): Promise<unknown>;
}

export interface ConnectionWatchOptions {
  readonly node: WatchedNode;
  readonly maxDisconnectMs: number;
  /** Called once each time that the limit is reached. */
  readonly onExpired: (silentMs: number) => void;
  /** Called when a node responds after the expiry. */
  readonly onBack: () => void;
}

export class ConnectionWatch implements Disposable {
  readonly #options: ConnectionWatchOptions;
  readonly #ticker: Ticker;
  readonly #outageAfterMs: number;
  readonly #listeners = new Set<() => void>();
  readonly #startedAtMs = performance.now();
  /** The latest response that a tick has seen, and uptime() at that time, which keeps counting during suspend. */
  #seen: { responseAtMs: number; uptimeMs: number };
  /** The time of the latest response when the limit was reached. */
  #expiredSince: number | null = null;
  #pinging = false;
  /** Both clocks at the last tick. */
  #ticked = { atMs: performance.now(), uptimeMs: uptime() * 1_000 };
  #thawedAtMs = Number.NEGATIVE_INFINITY;
  /** The end of the last pause that began outside an outage. */
  #listensSinceMs = Number.NEGATIVE_INFINITY;
  #wasOnAtTick = false;

  constructor(options: ConnectionWatchOptions) {
    this.#options = options;
    const { maxDisconnectMs } = options;
    this.#outageAfterMs = Math.min(OUTAGE_AFTER_MS, maxDisconnectMs * OUTAGE_AFTER_PART);
    this.#seen = { responseAtMs: this.#responseAtMs, uptimeMs: uptime() * 1_000 };
    const periodMs = (): number =>
      Math.min(options.node.connected ? CONNECTED_TICK_MAX_MS : TICK_MAX_MS, maxDisconnectMs / TICKS_PER_LIMIT);
    this.#ticker = new Ticker(periodMs, () => this.#tick());
  }

  get #responseAtMs(): number {
    return Math.max(this.#options.node.lastResponseAtMs, this.#startedAtMs);
  }

  /** Whether there is an outage: cached data may then be used at any age. */
  get isOn(): boolean {
    if (this.#options.node.connected || this.#hasPaused) return false;
    return performance.now() - Math.max(this.#responseAtMs, this.#listensSinceMs) > this.#outageAfterMs;
  }

  /** The process has not run since the last tick. Its own silence says nothing about the node, which may have cut it off for that. */
  get #hasPaused(): boolean {
    return !this.#wasOnAtTick && performance.now() - this.#ticked.atMs > PAUSED_AFTER_MS;
  }

  /** No node has responded for max_disconnect, so nothing cached may be served. */
  get isExpired(): boolean {
    return this.#expiredSince === this.#responseAtMs;
  }

  /** Whether the limit has expired, and not just because this process was frozen: waiting for a node is pointless. */
  get hasGivenUp(): boolean {
    return this.isExpired && performance.now() - this.#thawedAtMs >= THAW_MS;
  }

  /** Time until the expiry, unless a node responds. */
  get leftMs(): number {
    return Math.max(0, this.#responseAtMs + this.#options.maxDisconnectMs - performance.now());
  }

  /** Calls `listener` once when the next outage begins. Returns a function that cancels it. */
  onBegin(listener: () => void): () => void {
    this.#listeners.add(listener);
    return () => this.#listeners.delete(listener);
  }

  stop(): void {
    this.#ticker.stop();
    this.#listeners.clear();
  }

  [Symbol.dispose](): void {
    this.stop();
  }

  #tick(): void {
    const { maxDisconnectMs, onExpired, onBack } = this.#options;
    const responseAtMs = this.#responseAtMs;
    const ticked = { atMs: performance.now(), uptimeMs: uptime() * 1_000 };
    if (Math.max(ticked.atMs - this.#ticked.atMs, ticked.uptimeMs - this.#ticked.uptimeMs) > FROZEN_AFTER_MS)
      this.#thawedAtMs = ticked.atMs;
    if (this.#hasPaused) this.#listensSinceMs = ticked.atMs;
    this.#ticked = ticked;
    if (responseAtMs !== this.#seen.responseAtMs) this.#seen = { responseAtMs, uptimeMs: ticked.uptimeMs };
    if (this.#expiredSince !== null && this.#expiredSince !== responseAtMs) {
      this.#expiredSince = null;
      onBack();
    }
    const awakeMs = performance.now() - responseAtMs;
    const silentMs = Math.max(awakeMs, ticked.uptimeMs - this.#seen.uptimeMs - CLOCK_SLACK_MS);
    if (silentMs > maxDisconnectMs / PINGS_PER_LIMIT) this.#ping();
    this.#wasOnAtTick = this.isOn;
    if (this.#wasOnAtTick) {
      for (const listener of [...this.#listeners]) listener();
      this.#listeners.clear();
    }
    if (silentMs < maxDisconnectMs || this.#expiredSince !== null) return;
    this.#expiredSince = responseAtMs;
    onExpired(silentMs);
  }

  #ping(): void {
    const { node, maxDisconnectMs } = this.#options;
    if (this.#pinging || !node.connected) return;
    this.#pinging = true;
    node
      .call("ping", {}, { timeoutMs: maxDisconnectMs })
      .catch(() => {})
      .finally(() => {
        this.#pinging = false;
      });
  }
}
