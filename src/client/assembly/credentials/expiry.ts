/**
 * The expiry of a running client's credentials, by the storage node's clock. As it nears, a mount passes through these states:
 *
 *   expiring   warns
 *   flushing   keeps flushing, and close(2) waits for the node, so that no closed file exists only in memory
 *   closing    refuses new changes, so that the last ones reach the node in time
 *   expired    the same, until it gets new credentials
 *
 * "refused" is the state after a revocation. A process that was frozen past "closing" stays in "flushing" while it looks for new credentials.
 */
import type { CredentialsState } from "#client/control/stats.ts";
import type { Logger } from "#common/log.ts";
import { describeCertificate, lifetimeMsOf } from "#common/pki/certificates.ts";
import { scopeOfCertificate } from "#common/pki/grant-scope.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { describeExpiry } from "./expiry-messages.ts";

/** A state begins this `part` of the credentials' lifetime before the expiry, within the limits. */
interface Margin {
  readonly part: number;
  readonly minMs: number;
  readonly maxMs: number;
}

/** The state "expiring" begins after the first runs of a credentials command, which begin at half the lifetime. */
const EXPIRING: Margin = { part: 1 / 3, minMs: 1_000, maxMs: 86_400_000 };
/** A minute flushes a full buffer over a slow link, or outlasts a failover. */
const FLUSHING: Margin = { part: 1 / 4, minMs: 1_000, maxMs: 60_000 };
/** The margin of the state "closing", by which time little is buffered. */
const CLOSING: Margin = { part: 1 / 10, minMs: 500, maxMs: 10_000 };
/** The node's clock may be set while the connection lasts. */
const MEASURE_EVERY_MS = 60_000;
/** A slower response would shift the estimate by more than a synchronized clock is wrong. */
const MEASURE_TIMEOUT_MS = 5_000;
/** A node closes an expired grant's connections within a second. If it has not after this time, the local clock is ahead. */
const CLOCK_AHEAD_MS = 3_000;
/** A process that has not checked for this long was frozen, as in a suspended job. */
const FROZEN_MS = 5_000;
/** The time that a thawed process gets to find the credentials that were issued meanwhile. */
const THAW_MS = 2_500;

type Node = Pick<NodeClient, "call" | "connected" | "isUnauthorized" | "refusal">;

export class CredentialsExpiry {
  readonly #node: Node;
  readonly #log: Logger;
  /** The node's time minus performance.now(), which setting the local clock does not change. null: no node has reported its time. */
  #nodeOffsetMs: number | null = null;
  #measuredAtMs = performance.now();
  #logged: CredentialsState = "valid";
  #isGrant = false;
  /** The performance.now() of the last check that found time left for changes. */
  #writableAtMs = Number.POSITIVE_INFINITY;
  #thawsUntilMs = 0;
  end = new Date();
  lifetimeMs = 0;

  constructor(cert: string, node: Node, log: Logger) {
    this.#node = node;
    this.#log = log;
    this.follow(cert);
  }

  follow(cert: string): void {
    this.end = describeCertificate(cert).notAfter;
    this.lifetimeMs = lifetimeMsOf(cert);
    this.#isGrant = scopeOfCertificate(cert) !== null;
  }

  /** Asks the node for its time. Never rejects: without a response, the local clock serves instead. */
  async measure(): Promise<void> {
    const askedAtMs = performance.now();
    this.#measuredAtMs = askedAtMs;
    const result = await this.#node.call("nodeTime", {}, { timeoutMs: MEASURE_TIMEOUT_MS }).catch(() => null);
    // The node read its clock after `askedAtMs`, so any error makes the expiry early.
    if (result !== null) this.#nodeOffsetMs = result.response.nowMs - askedAtMs;
  }

  get leftMs(): number {
    return this.end.getTime() - (this.#nodeOffsetMs === null ? Date.now() : performance.now() + this.#nodeOffsetMs);
  }

  get hasExpiredAtNode(): boolean {
    return this.#nodeOffsetMs !== null && this.leftMs <= 0;
  }

  get state(): CredentialsState {
    const { leftMs } = this;
    if (leftMs <= this.#marginMs(CLOSING) && (this.#wasFrozen || performance.now() < this.#thawsUntilMs)) return "flushing";
    if (leftMs <= 0) return this.#nodeOffsetMs === null && this.#node.connected && leftMs < -CLOCK_AHEAD_MS ? "expiring" : "expired";
    if (this.#node.isUnauthorized && this.#node.refusal !== null) return "refused";
    if (leftMs <= this.#marginMs(CLOSING)) return "closing";
    if (leftMs <= this.#marginMs(FLUSHING)) return "flushing";
    // A tenant's certificate has its own warning, in days: ../keys/certificate-expiry.ts.
    return this.#isGrant && leftMs <= this.#marginMs(EXPIRING) ? "expiring" : "valid";
  }

  /** Requests can arrive before the first check after a thaw. */
  get #wasFrozen(): boolean {
    return performance.now() - this.#writableAtMs > FROZEN_MS;
  }

  #marginMs({ part, minMs, maxMs }: Margin): number {
    return Math.min(maxMs, Math.max(minMs, this.lifetimeMs * part));
  }

  /** Call every second, and several times a second near the end. Calls `flush` each time from the state "flushing" on. */
  check(flush?: () => void): void {
    if (this.#wasFrozen) this.#thawsUntilMs = performance.now() + THAW_MS;
    this.#writableAtMs = this.leftMs > this.#marginMs(CLOSING) ? performance.now() : Number.POSITIVE_INFINITY;
    const { state, end } = this;
    if (this.#node.connected && performance.now() - this.#measuredAtMs > MEASURE_EVERY_MS) void this.measure();
    if (state !== "valid" && state !== "expiring" && this.#node.connected) flush?.();
    if (state === this.#logged) return;
    this.#logged = state;
    if (state !== "valid") this.#log.warn({ expires: end.toISOString() }, describeExpiry(state, this.#isGrant, end.toISOString()));
  }
}
