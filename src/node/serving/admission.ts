/**
 * Admission control. A connection must send hello in time. Connections are limited for each address, for each tenant and in total, and
 * those that have not sent hello are limited more strictly.
 * Rejections are logged at a limited rate, with a count, so that a flood cannot fill the log.
 */
import { totalmem } from "node:os";
import { NodeError } from "#common/protocol/errors.ts";
import { KIB } from "#common/protocol/limits.ts";

/** A client sends hello in its first packet. A connection without one is closed after this time. */
const HELLO_TIMEOUT_MS = 10_000;
/** Connections before their hello. A whole rack may share one address, and start a job at once. */
const PENDING_PER_ADDRESS_MAX = 2_048;
const PENDING_MAX = 16_384;
/** The memory of an idle connection, and the share of the machine's memory that all connections may use. */
const CONNECTION_BYTES = 30 * KIB;
const MEMORY_PART = 1 / 8;
/** Share of all connections that one address may use. */
const ADDRESS_PART = 0.5;
/** Share of all connections that one tenant may use. */
const TENANT_PART = 0.75;
/** Each reason is logged at most once in this interval. */
const LOG_EVERY_MS = 10_000;

interface AdmissionLimits {
  readonly helloTimeoutMs: number;
  readonly perAddress: number;
  readonly total: number;
}

/** Strips the port from an address such as "10.0.0.1:1234". */
function hostOf(remoteAddress: string): string {
  return remoteAddress.slice(0, remoteAddress.lastIndexOf(":"));
}

/** Omitted limits have their defaults. */
export type PartialLimits = { readonly [K in keyof AdmissionLimits]?: AdmissionLimits[K] | undefined };

function connectionsMax(): number {
  const memoryBytes = Math.min(totalmem(), process.constrainedMemory() || Number.POSITIVE_INFINITY);
  return Math.max(PENDING_MAX, Math.floor((MEMORY_PART * memoryBytes) / CONNECTION_BYTES));
}

/** Numbers of connections by key. */
class Counts {
  readonly #counts = new Map<string, number>();

  of(key: string): number {
    return this.#counts.get(key) ?? 0;
  }

  add(key: string, change: 1 | -1): void {
    const count = this.of(key) + change;
    if (count > 0) this.#counts.set(key, count);
    else this.#counts.delete(key);
  }
}

export class AdmissionControl {
  readonly #limits: AdmissionLimits;
  readonly #log: (fields: object, message: string) => void;
  readonly #byHost = new Counts();
  readonly #byTenant = new Counts();
  /** The remote addresses of connections before their hello. */
  readonly #pending = new Counts();
  readonly #pendingByHost = new Counts();
  #pendingTotal = 0;
  #total = 0;
  /** The time of each reason's last log line, and the rejections since. */
  readonly #logged = new Map<string, { atMs: number; since: number }>();

  constructor(log: (fields: object, message: string) => void, limits: PartialLimits = {}) {
    this.#log = log;
    const total = Math.min(connectionsMax(), limits.total ?? Number.POSITIVE_INFINITY);
    const perAddress = limits.perAddress ?? Math.ceil(ADDRESS_PART * total);
    this.#limits = { helloTimeoutMs: limits.helloTimeoutMs ?? HELLO_TIMEOUT_MS, perAddress, total };
  }

  get connections(): number {
    return this.#total;
  }

  /** Whether any connection waits for its hello to be served. */
  get hasQueue(): boolean {
    return this.#pendingTotal > 0;
  }

  /** Returns the reason to refuse a new connection. null admits it: call `left` when it closes. */
  refusal(remoteAddress: string): string | null {
    const host = hostOf(remoteAddress);
    const { total, perAddress } = this.#limits;
    if (this.#total >= total) return `the node has reached its limit of ${total} connections`;
    if (this.#byHost.of(host) >= perAddress) return `the peer's address has reached its limit of ${perAddress} connections`;
    if (this.#pendingTotal >= PENDING_MAX) return `the node has reached its limit of ${PENDING_MAX} connections without hello`;
    if (this.#pendingByHost.of(host) >= PENDING_PER_ADDRESS_MAX)
      return `the peer's address has reached its limit of ${PENDING_PER_ADDRESS_MAX} connections without hello`;
    this.#byHost.add(host, 1);
    this.#total++;
    this.#countPending(remoteAddress, 1);
    return null;
  }

  #countPending(remoteAddress: string, change: 1 | -1): void {
    if (change === -1 && this.#pending.of(remoteAddress) === 0) return;
    this.#pending.add(remoteAddress, change);
    this.#pendingByHost.add(hostOf(remoteAddress), change);
    this.#pendingTotal += change;
  }

  left(remoteAddress: string): void {
    this.#countPending(remoteAddress, -1);
    this.#byHost.add(hostOf(remoteAddress), -1);
    this.#total--;
  }

  /** Counts a connection for the tenant. @throws NodeError "too_many" at the tenant's limit */
  greeted(tenant: string, remoteAddress: string): void {
    const count = this.#byTenant.of(tenant);
    // One tenant must not lock out the others.
    const max = Math.ceil(TENANT_PART * this.#limits.total);
    if (count >= max) throw new NodeError("too_many", `tenant ${tenant} has ${count} connections, which is its limit`);
    this.#byTenant.add(tenant, 1);
    this.#countPending(remoteAddress, -1);
  }

  tenantLeft(tenant: string): void {
    this.#byTenant.add(tenant, -1);
  }

  /** Calls `close` unless hello arrives in time. Returns a function that cancels the timer. */
  expectHello(hasGreeted: () => boolean, close: (reason: string) => void): () => void {
    const timer = setTimeout(() => {
      if (!hasGreeted()) close("timed out waiting for hello");
    }, this.#limits.helloTimeoutMs);
    timer.unref();
    return () => clearTimeout(timer);
  }

  /** Logs a rejection, at a limited rate. */
  logRejection(remoteAddress: string, reason: string): void {
    const nowMs = performance.now();
    const logged = this.#logged.get(reason) ?? { atMs: Number.NEGATIVE_INFINITY, since: 0 };
    if (nowMs - logged.atMs < LOG_EVERY_MS) {
      logged.since++;
      this.#logged.set(reason, logged);
      return;
    }
    // Reasons that quote a peer's certificate are unbounded in number.
    if (this.#logged.size > REASONS_MAX) this.#logged.clear();
    this.#logged.set(reason, { atMs: nowMs, since: 0 });
    this.#log({ remoteAddress, reason, ...(logged.since > 0 ? { othersSince: logged.since } : {}) }, "connection rejected");
  }
}

/** Distinct reasons that are tracked. */
const REASONS_MAX = 256;
