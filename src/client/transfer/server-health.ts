/**
 * Which chunk servers a mount skips. A server that fails is skipped by all threads, and probed in the background until it accepts a
 * connection. It then gets transfers again, with a short timeout until one succeeds.
 *
 * After three servers have failed in a row, as behind a firewall, no chunk waits for a server that the mount has never reached.
 */
import { backoffMs } from "#common/async/backoff.ts";
import type { TransferLog } from "./transfer-log.ts";

/** The pause before a probe doubles with each failure in a row: of probes, and of transfers after a successful probe. */
const PAUSE_FIRST_MS = 1_000;
const PROBE_PAUSE_MAX_MS = 8_000;
const TRIAL_PAUSE = { firstMs: PAUSE_FIRST_MS, maxMs: 30_000 };
/** With more skipped servers than this, each is probed less often. */
const PROBED_MAX = 16;
/** A transfer on trial gets this, plus twice the time that transfers have lately taken. */
const TRIAL_MS = 2_000;
/** The weight of the recent transfer time after each further transfer. */
const USUAL_DECAY = 0.9;
/** After so many servers have failed in a row, a firewall may block them all. No chunk then waits for one that was never reached. */
const FAILED_IN_ROW_MAX = 3;
/** The pause of uploads to a server that has refused one. It doubles with each refusal in a row. */
const REFUSAL = { firstMs: 250, maxMs: 60_000 };
const LOG_WINDOW_MS = 60_000;
const LOG_LINES_MAX = 8;

export class ServerState {
  readonly address: string;
  isSkipped = false;
  /** Whether the server has responded since its last failure. */
  wasReached = false;
  /** Failed transfers since the last successful one. Above 0, the server is skipped or on trial. */
  failures = 0;
  refusals = 0;
  refusesUploadsUntilMs = 0;
  probeTimer: ReturnType<typeof setTimeout> | null = null;

  constructor(address: string) {
    this.address = address;
  }
}

export interface ServerHealthOptions {
  /** Whether the server accepts a connection. Never rejects. */
  readonly probe: (address: string, signal: AbortSignal) => Promise<boolean>;
  /** Ends every thread's connection to the server, so that its transfers go elsewhere at once. */
  readonly drop: (address: string) => void;
  readonly log: TransferLog;
}

export class ServerHealth {
  readonly #options: ServerHealthOptions;
  readonly #skipped = new Set<ServerState>();
  readonly #closed = new AbortController();
  #failedInRow = 0;
  #usualMs = 0;
  #logWindowEndMs = 0;
  #loggedLines = 0;

  constructor(options: ServerHealthOptions) {
    this.#options = options;
  }

  /** A transfer that takes this long is not slow, compared with the latest ones. The mount's own link may be the cause. */
  get expectedMs(): number {
    return 2 * this.#usualMs;
  }

  /** The addresses of the servers that are skipped until they respond. */
  get skipped(): string[] {
    return Array.from(this.#skipped, ({ address }) => address);
  }

  /** The longest that a transfer may take at this server. */
  limitMs(server: ServerState): number {
    return server.failures === 0 ? Number.POSITIVE_INFINITY : TRIAL_MS + this.expectedMs;
  }

  /** Whether a chunk may wait for this server. If not, the server is skipped until a probe reaches it. */
  admits(server: ServerState): boolean {
    if (server.wasReached || this.#failedInRow < FAILED_IN_ROW_MAX) return true;
    this.#skip(server, 0);
    return false;
  }

  /** @param server null: the owner */
  succeeded(server: ServerState | null, ms: number): void {
    this.#usualMs = Math.max(ms, USUAL_DECAY * this.#usualMs);
    if (server === null || server.isSkipped) return;
    server.failures = 0;
    server.wasReached = true;
    this.#failedInRow = 0;
  }

  /** Skips a server that has failed. Of concurrent failures, only the first counts. With `keepsTransfers`, those in flight stay. */
  failed(server: ServerState, why: string, keepsTransfers: boolean): void {
    if (server.isSkipped) return;
    if (server.failures === 0) this.log(`chunk server ${server.address} is skipped until it responds again: ${why}`);
    this.#failedInRow++;
    server.wasReached = false;
    this.#skip(server, backoffMs(TRIAL_PAUSE, server.failures++));
    if (!keepsTransfers) this.#options.drop(server.address);
  }

  /** The server has refused an upload that it might have taken. Of concurrent refusals, only the first counts. */
  refused(server: ServerState): void {
    const nowMs = performance.now();
    if (nowMs < server.refusesUploadsUntilMs) return;
    server.refusesUploadsUntilMs = nowMs + backoffMs(REFUSAL, server.refusals++);
  }

  /** The server is no longer listed. */
  forget(server: ServerState): void {
    this.#stopProbing(server);
    // Transfers in flight may yet report on it.
    server.isSkipped = true;
    this.#options.drop(server.address);
  }

  close(): void {
    this.#closed.abort();
    for (const server of this.#skipped) this.#stopProbing(server);
  }

  #skip(server: ServerState, pauseMs: number): void {
    server.isSkipped = true;
    if (this.#closed.signal.aborted) return;
    this.#skipped.add(server);
    server.probeTimer = setTimeout(() => void this.#probe(server, pauseMs), pauseMs * Math.max(1, this.#skipped.size / PROBED_MAX));
  }

  async #probe(server: ServerState, pauseMs: number): Promise<void> {
    const isUp = await this.#options.probe(server.address, this.#closed.signal);
    if (!this.#skipped.has(server)) return;
    if (isUp) {
      this.#stopProbing(server);
      server.isSkipped = false;
      server.wasReached = true;
      this.#failedInRow = 0;
    } else this.#skip(server, Math.min(PROBE_PAUSE_MAX_MS, Math.max(PAUSE_FIRST_MS, 2 * pauseMs)));
  }

  #stopProbing(server: ServerState): void {
    if (server.probeTimer !== null) clearTimeout(server.probeTimer);
    server.probeTimer = null;
    this.#skipped.delete(server);
  }

  /** Logs a line about a server, unless too many were logged within a minute. */
  log(message: string, level?: "info"): void {
    const nowMs = performance.now();
    if (nowMs >= this.#logWindowEndMs) [this.#logWindowEndMs, this.#loggedLines] = [nowMs + LOG_WINDOW_MS, 0];
    if (++this.#loggedLines < LOG_LINES_MAX) this.#options.log(message, level);
    else if (this.#loggedLines === LOG_LINES_MAX)
      this.#options.log(`${message}; further skipped servers are not logged for a minute`, level);
  }
}
