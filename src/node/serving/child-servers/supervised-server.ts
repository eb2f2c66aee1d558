/**
 * The node's side of one chunk server: starts it, responds to its questions, and replaces it when it dies or stops responding.
 *
 * A node restarts a dead server after a pause that doubles from 0.1 s to 30 s, and replaces one that has not responded for 10 s. Its
 * servers drain when it stops, die with it, and wait while it is frozen.
 */

import { backoffMs } from "#common/async/backoff.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { messageOf } from "#common/message-of.ts";
import { mergeOperations } from "#common/metrics/operation-times.ts";
import type { RevokedList } from "#common/pki/revoked.ts";
import type { CarriedTraffic } from "#common/protocol/messages.ts";
import type { Peer } from "#common/transport/transport.ts";
import type { AuditLog } from "#node/access/audit-log.ts";
import type { RevocationCheck } from "#node/access/revocation-check.ts";
import type { CacheIndex, CacheLedger } from "#node/chunks/disk-cache/cache-index.ts";
import { addCounts, NO_SERVER_COUNTS } from "#node/health/node-counts.ts";
import type { ServerReport, ServerTotals } from "#node/monitoring/server-report.ts";
import type { ViewedServer } from "#node/monitoring/server-view.ts";
import type { ChunkAuthority } from "../chunk-server/chunk-authority.ts";
import { Calls, type Channel } from "./channel.ts";
import type { NodeCalls, ServerCalls, ServerSettings } from "./messages.ts";

/** A server that has missed this many checks in a row is replaced. They are counted, not timed, so that a frozen node blames no server. */
const MISSED_CHECKS_MAX = 10;
/** The limit on missed checks before a server's first response, when all servers start at once. */
const MISSED_AT_START_MAX = 60;
/** The pause before a restart doubles from the first to the longest, and starts over after a run of STABLE_MS. */
const RESTART = { firstMs: 100, maxMs: 30_000 };
const STABLE_MS = 60_000;
/** A process in uninterruptible sleep survives SIGKILL. */
const KILL_WAIT_MS = 2_000;

export interface StartedServer {
  readonly pid: number;
  readonly channel: Channel;
  /** Resolves with the cause, such as "exited with 1". */
  readonly exited: Promise<string>;
  /** Ends the server at once, like SIGKILL. */
  kill(): void;
}

export interface SupervisedParts {
  readonly start: () => StartedServer;
  /** The server's settings. `lastPort` is the port of its previous run, or null. */
  readonly settings: (lastPort: number | null) => ServerSettings;
  readonly authority: () => ChunkAuthority;
  /** The cache's index, or null if the node has no chunk cache. */
  readonly cache: Pick<CacheIndex, "open"> | null;
  readonly revoked: Pick<RevokedList, "horizonMs">;
  readonly revocationCheck: RevocationCheck;
  /** Announces new revocations to all servers. */
  readonly catchUp: () => void;
  readonly audit: Pick<AuditLog, "write">;
  readonly logger: Logger;
  readonly onTraffic: (traffic: CarriedTraffic) => void;
  /** Called when the server has started listening, or has ended. */
  readonly onChange: () => void;
}

/** One process. */
interface Run {
  readonly process: StartedServer;
  readonly calls: Calls<ServerCalls, NodeCalls>;
  /** The number of connections of each certificate. */
  readonly peers: Map<string, { readonly peer: Peer; readonly connections: number }>;
  report: ServerReport | null;
  missedChecks: number;
  isListening: boolean;
  /** Why the node has killed the process, or null if it has not. */
  failure: string | null;
}

export class SupervisedServer implements ViewedServer {
  port: number | null = null;
  restarts = 0;
  failure: string | null = null;
  readonly #parts: SupervisedParts;
  readonly #firstStart = Promise.withResolvers<string | null>();
  readonly #stopping = Promise.withResolvers<void>();
  #isStopping = false;
  #run: Run | null = null;
  /** The totals of the server's earlier runs. */
  #earlier: ServerTotals = { counts: NO_SERVER_COUNTS, requests: {}, objectRequests: {}, cpuSeconds: 0 };

  constructor(parts: SupervisedParts) {
    this.#parts = parts;
  }

  /** Resolves with null when it listens, or with the reason why its first run has failed. It is restarted until `stop`. */
  start(): Promise<string | null> {
    void this.#supervise();
    return this.#firstStart.promise;
  }

  get pid(): number | null {
    return this.#run?.isListening === true ? this.#run.process.pid : null;
  }

  /** The server's report as of the last check. The totals include earlier runs. */
  get report(): ServerReport {
    const now = this.#run?.report;
    return now == null ? { ...this.#earlier, connections: 0, inFlight: 0, residentBytes: 0 } : { ...now, ...addTotals(this.#earlier, now) };
  }

  tell<Name extends keyof ServerCalls>(name: Name, ...args: Parameters<ServerCalls[Name]>): void {
    this.#run?.calls.tell(name, ...args);
  }

  announceRevocations(): void {
    const { revoked, revocationCheck } = this.#parts;
    const serials = [...(this.#run?.peers ?? [])].flatMap(([serial, { peer }]) => (revocationCheck.refusalOf(peer) === null ? [] : serial));
    this.tell("revoked", serials, revoked.horizonMs);
  }

  /** Call regularly. */
  check(): void {
    const run = this.#run;
    if (run === null) return;
    if (++run.missedChecks > (run.report === null ? MISSED_AT_START_MAX : MISSED_CHECKS_MAX)) this.#kill(run, "has stopped responding");
    else if (run.missedChecks === 1) void this.refresh();
  }

  /** Resolves when `report` is current, or the process has ended. */
  async refresh(): Promise<void> {
    const run = this.#run;
    const told = await run?.calls.call("report").catch((error: unknown) => discard(error) ?? null);
    if (run === null || told == null) return;
    [run.report, run.missedChecks] = [told.report, 0];
    for (const traffic of told.traffic) this.#parts.onTraffic(traffic);
  }

  async #supervise(): Promise<void> {
    const { logger, onChange } = this.#parts;
    for (let failures = 0; !this.#isStopping; failures++) {
      const startedMs = performance.now();
      this.failure = await this.#runOnce().catch((error: unknown) => `cannot start: ${messageOf(error)}`);
      this.#firstStart.resolve(this.failure);
      if (performance.now() - startedMs > STABLE_MS) failures = 0;
      const pauseMs = backoffMs(RESTART, failures);
      if (!this.#isStopping) onChange();
      // A signal to the whole process group may reach the server first.
      await withTimeout(this.#stopping.promise, RESTART.firstMs);
      if (this.#isStopping) return;
      logger.warn({ reason: this.failure, pauseMs }, "a chunk server has ended, and is restarted");
      await withTimeout(this.#stopping.promise, pauseMs - RESTART.firstMs);
      this.restarts++;
    }
  }

  /** Resolves with the reason when the process has ended. @throws the system's error */
  async #runOnce(): Promise<string> {
    const process = this.#parts.start();
    const authority = this.#parts.authority();
    const ledger = this.#parts.cache?.open() ?? null;
    const peers: Run["peers"] = new Map();
    const calls = new Calls<ServerCalls, NodeCalls>(process.channel, this.#responses(authority, ledger, peers));
    const run: Run = { process, calls, peers, report: null, missedChecks: 0, isListening: false, failure: null };
    this.#run = run;
    authority.watch(() => calls.tell("factsChanged"));
    this.announceRevocations();
    void this.#listen(run);
    const cause = await process.exited;
    const failure = run.failure ?? cause;
    this.#run = null;
    calls.close();
    authority.close();
    ledger?.close();
    if (run.report !== null) this.#earlier = addTotals(this.#earlier, run.report);
    return failure;
  }

  async #listen(run: Run): Promise<void> {
    const { logger, onChange } = this.#parts;
    const settings = this.#parts.settings(this.port);
    const [wanted] = settings.ports;
    try {
      const port = await run.calls.call("start", settings);
      if (port === null) return this.#kill(run, `cannot listen: port ${wanted} is in use`);
      if (wanted !== 0 && port !== wanted) logger.warn({ wanted, port }, "the port of a chunk server is in use, so it has taken another");
      logger.info({ port, serverPid: run.process.pid }, "a chunk server is listening");
      // A renewal during its start has found no listener.
      const { tls } = this.#parts.settings(port);
      if (tls !== settings.tls) run.calls.tell("useIdentity", tls);
      [this.port, run.isListening] = [port, true];
      this.#firstStart.resolve(null);
      onChange();
      await this.refresh();
    } catch (error) {
      this.#kill(run, `cannot start: ${messageOf(error)}`);
    }
  }

  #kill(run: Run, failure: string): void {
    if (run !== this.#run || run.failure !== null) return;
    // The server is down from now on, though a hung disk may keep the process from ending.
    [run.failure, this.failure, run.isListening] = [failure, failure, false];
    run.process.kill();
    this.#parts.onChange();
  }

  #responses(authority: ChunkAuthority, ledger: CacheLedger | null, peers: Run["peers"]): NodeCalls {
    const { revocationCheck, catchUp, audit, logger } = this.#parts;
    return {
      ...authority,
      facts: (tenant) => {
        // This process may have been frozen since its last look at the revocations.
        catchUp();
        return authority.facts(tenant);
      },
      watchPeer: (peer) => {
        peers.set(peer.serial, { peer, connections: (peers.get(peer.serial)?.connections ?? 0) + 1 });
        return revocationCheck.refusalOf(peer) !== null;
      },
      unwatchPeer: (serial) => {
        const watched = peers.get(serial);
        if (watched !== undefined && watched.connections > 1) peers.set(serial, { ...watched, connections: watched.connections - 1 });
        else peers.delete(serial);
      },
      cacheReserve: (key, bytes) => ledger?.reserve(key, bytes) ?? false,
      cacheWritten: (key, isComplete) => ledger?.written(key, isComplete),
      cacheUsed: (keys) => ledger?.used(keys),
      cacheDrop: (key) => ledger?.drop(key),
      audit: (event) => audit.write(event),
      log: (level, fields, message) => logger[level]?.(fields, message),
    };
  }

  /** Gives the server `drainMs` for its requests in flight, and ends it. */
  async stop(drainMs: number): Promise<void> {
    this.#isStopping = true;
    this.#stopping.resolve();
    const run = this.#run;
    if (run === null) return;
    if (run.isListening) await withTimeout(run.calls.call("stop").catch(discard), drainMs);
    run.process.kill();
    await withTimeout(run.process.exited, KILL_WAIT_MS);
  }
}

function addTotals(a: ServerTotals, b: ServerTotals): ServerTotals {
  return {
    counts: addCounts(a.counts, b.counts),
    requests: mergeOperations([a.requests, b.requests]),
    objectRequests: mergeOperations([a.objectRequests, b.objectRequests]),
    cpuSeconds: a.cpuSeconds + b.cpuSeconds,
  };
}
