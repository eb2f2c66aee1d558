/**
 * Tells whether a session's silence may be the node's fault. A recovery (recovery.ts) starts for
 *
 *   a restart or failover   with all active sessions of the previous run
 *   an outage               with the sessions that fell silent together, as when the node's own link is down. The node notices that
 *                           when it hears none of the tenant's sessions, or when the first of them returns
 *
 * A session joins one recovery at most while it is silent, so a dead mount delays the others only once.
 */
import { LEASE_MS } from "#common/protocol/limits.ts";
import type { FrameSession } from "#common/transport/rpc-server/frame-server.ts";
import { GRACE_MS, Recovery } from "./recovery.ts";

/** A client sends a heartbeat after a third of a lease, so it has missed one by this time. */
const SILENCE_MS = LEASE_MS / 2;

export interface RecoveringSession {
  readonly lastHeardMs: number;
  readonly meta: Pick<FrameSession, "isHeldBack"> | null;
}

type SessionRecovery = Recovery<RecoveringSession>;

/** The recoveries of one tenant. */
export class Recoveries {
  readonly #sessions: () => Iterable<RecoveringSession>;
  #restart: SessionRecovery | null = null;
  /** The recoveries from outages, the latest first. Those that are over are removed when another starts. */
  #outages: SessionRecovery[] = [];
  /** The recovery that each silent session has joined. */
  readonly #joined = new WeakMap<RecoveringSession, SessionRecovery>();
  #lastHeardMs = performance.now();

  constructor(sessions: () => Iterable<RecoveringSession>) {
    this.#sessions = sessions;
  }

  /** Whether the timers of a restart must wait. They do so also for sessions that are back, whose requests queue behind the others' hellos. */
  get isRestarting(): boolean {
    return this.#restart?.holdsTimers === true;
  }

  get progress(): ReturnType<SessionRecovery["progress"]> {
    return this.#restart?.progress(GRACE_MS) ?? this.#outages[0]?.progress(0) ?? null;
  }

  awaitRestart(sessions: readonly RecoveringSession[]): void {
    this.#restart = this.#start(sessions, performance.now());
  }

  /** Call it for the hello of a metadata connection. Returns whether the recovery from a restart has advanced. */
  noteHello(session: RecoveringSession): boolean {
    for (const outage of this.#outages) if (outage.isExtended) outage.noteHello(session);
    if (this.#restart === null) return false;
    const isFirst = this.#restart.noteReached();
    this.#joined.delete(session);
    return this.#restart.noteHello(session) || isFirst;
  }

  /** Call it for each request, before the session's lastHeardMs changes. */
  noteHeard(session: RecoveringSession): void {
    this.#lastHeardMs = performance.now();
    if (this.#lastHeardMs - session.lastHeardMs > SILENCE_MS) this.#noteReturn(session);
    this.#outages[0]?.noteReached();
  }

  #noteReturn(session: RecoveringSession): void {
    if (!this.#joined.has(session)) this.#startOutage(session, this.#silentWith(session));
    this.#joined.get(session)?.noteRequest(session);
    this.#joined.delete(session);
  }

  /** The node has a queue of returning sessions, which all tenants share. */
  noteQueue(): void {
    if (this.#restart?.progress(GRACE_MS) != null) this.#restart.extend();
  }

  /** Whether the session must keep its leases, although they have expired. */
  excuses(session: RecoveringSession): boolean {
    if (!this.#joined.has(session) && isListenedTo(session) && performance.now() - this.#lastHeardMs > SILENCE_MS) {
      const silent = this.#silentWith(session);
      // The kernel closes the connection of a process that ends. Only a fault of the network leaves several open and silent.
      if (silent.filter(isListenedTo).length > 1) this.#startOutage(session, silent);
    }
    return this.#recoveriesOf(session).some(({ holdsTimers }) => holdsTimers);
  }

  /** Whether the session may be in a queue that is advancing. */
  isQueued(session: RecoveringSession): boolean {
    return this.#recoveriesOf(session).some(({ isExtended }) => isExtended);
  }

  /** A session stays a member after its return, because it may have to queue again. */
  #recoveriesOf(session: RecoveringSession): SessionRecovery[] {
    const all = [this.#joined.get(session), this.#restart, ...this.#outages];
    return all.filter((recovery): recovery is SessionRecovery => recovery?.includes(session) === true);
  }

  /** The sessions without a recovery that fell silent at about the same time as this one, which is among them. */
  #silentWith({ lastHeardMs }: RecoveringSession): RecoveringSession[] {
    const latestMs = Math.min(lastHeardMs + SILENCE_MS, performance.now() - SILENCE_MS);
    return [...this.#sessions()].filter(
      (other) => other.lastHeardMs > lastHeardMs - SILENCE_MS && other.lastHeardMs < latestMs && !this.#joined.has(other),
    );
  }

  #startOutage({ lastHeardMs }: RecoveringSession, silent: readonly RecoveringSession[]): void {
    if (silent.length < 2) return;
    this.#outages[0]?.noteReached();
    this.#outages = [this.#start(silent, lastHeardMs), ...this.#outages.filter(({ isExtended }) => isExtended)];
  }

  #start(sessions: readonly RecoveringSession[], lostAtMs: number): SessionRecovery {
    const recovery = new Recovery(sessions, lostAtMs);
    for (const session of sessions) this.#joined.set(session, recovery);
    return recovery;
  }
}

function isListenedTo({ meta }: RecoveringSession): boolean {
  return meta?.isHeldBack === false;
}
