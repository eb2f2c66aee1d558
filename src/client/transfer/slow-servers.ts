/**
 * Which chunk servers a mount avoids because they are far slower than the others. The owner's process can be one of them.
 *
 * A server is compared only with its peers, so a slow store or link blames nobody. A probe cannot show a recovery, because a slow server
 * accepts connections promptly. So an avoided server gets a single transfer after each pause, and its share again if that one is normal.
 */
import type { TransferLog } from "./transfer-log.ts";

/** Each kind is judged by itself: their times differ, and a server with a warm cache or a narrow link is slow for only some. */
export const TRANSFER_KINDS = {
  get: { small: "small reads", large: "large reads" },
  put: { small: "small writes", large: "large writes" },
} as const;
const ALL_KINDS = Object.values(TRANSFER_KINDS).flatMap(({ small, large }) => [small, large]);
export type TransferKind = (typeof ALL_KINDS)[number];

/** A shorter transfer is never slow. A cache miss or a lost packet can take this long at a healthy server. */
const SLOW_MIN_MS = 400;
/** A slow transfer takes this many times as long as the recent worst of half the other servers. Uneven load stays below that. */
const SLOW_FACTOR = 4;
/** The weight of a server's worst time after each further transfer. It outlasts a dozen cache hits between two misses. */
export const WORST_DECAY = 0.9;
/** A server is avoided after this many slow transfers. Concurrent ones count once, so that a single stall moves no chunk. */
const STRIKES_MAX = 3;
/** This many normal transfers in a row clear a server. Fewer could all be cache hits. */
const NORMAL_IN_ROW_MIN = 8;
/** The pause is this many times the slow transfer, so that an application waits for trials for about a tenth of its time. */
const PAUSE_FACTOR = 8;
/** The shortest pause, for an owner that fails at once. */
const PAUSE_MIN_MS = 3_000;
/** The longest that a recovered server waits for its share. */
const PAUSE_MAX_MS = 60_000;

/** One server's record for one kind of transfer. */
class Speed {
  worstMs = 0;
  lastEndMs = Number.NEGATIVE_INFINITY;
  strikes = 0;
  strikeStartMs = Number.NEGATIVE_INFINITY;
  strikeEndMs = 0;
  normalInRow = 0;
  /** The time between trials. 0: the server has its share. */
  pauseMs = 0;
  pauseStartMs = 0;

  pauseAfter(transferMs: number): void {
    this.pauseMs = Math.min(PAUSE_MAX_MS, Math.max(PAUSE_MIN_MS, PAUSE_FACTOR * transferMs));
    this.pauseStartMs = performance.now();
  }
}

export class SlowServers {
  readonly #speeds = new Map<string, Partial<Record<TransferKind, Speed>>>();
  readonly #log: TransferLog;

  constructor(log: TransferLog) {
    this.#log = log;
  }

  isAvoided(address: string, kind: TransferKind): boolean {
    const speed = this.#speeds.get(address)?.[kind];
    return speed !== undefined && speed.pauseMs > 0 && performance.now() < speed.pauseStartMs + speed.pauseMs;
  }

  /** Notes that a transfer goes to the server. If that is a trial, the next pause begins, so that no other transfer follows it. */
  noteChoice(address: string, kind: TransferKind): void {
    const speed = this.#speedOf(address, kind);
    if (speed.pauseMs > 0) speed.pauseStartMs = performance.now();
  }

  /** Judges a transfer that has just succeeded. */
  noteSuccess(address: string, kind: TransferKind, startMs: number): void {
    const speed = this.#speeds.get(address)?.[kind];
    if (speed === undefined) return;
    speed.lastEndMs = performance.now();
    const ms = speed.lastEndMs - startMs;
    speed.worstMs = Math.max(ms, WORST_DECAY * speed.worstMs);
    // A transfer from before the pause says nothing about a recovery.
    if (startMs < speed.pauseStartMs) return;
    const peersMs = ms < SLOW_MIN_MS ? ms : this.#medianOfPeers(speed, kind);
    if (peersMs === undefined) return;
    if (ms <= SLOW_FACTOR * peersMs) {
      speed.pauseMs = 0;
      if (++speed.normalInRow < NORMAL_IN_ROW_MIN) return;
      if (speed.strikes >= STRIKES_MAX) this.#log(`chunk server ${address} has its share of ${kind} again`, "info");
      speed.strikes = 0;
      return;
    }
    speed.normalInRow = 0;
    if (startMs < speed.strikeEndMs) return;
    [speed.strikeStartMs, speed.strikeEndMs] = [startMs, speed.lastEndMs];
    if (++speed.strikes >= STRIKES_MAX) speed.pauseAfter(ms);
    if (speed.strikes !== STRIKES_MAX) return;
    const times = `${Math.round(ms)} ms, compared with ${Math.round(peersMs)} ms at other servers`;
    this.#log(`chunk server ${address} is skipped for ${kind} while it is slow: ${times}`);
  }

  /** Avoids the owner's process at once, after it has failed a transfer. ServerHealth cannot skip it, because it is the last resort. */
  avoidOwner(address: string, transferMs: number, why: string): void {
    const speeds = ALL_KINDS.map((kind) => this.#speedOf(address, kind));
    if (speeds.some(({ strikes }) => strikes < STRIKES_MAX))
      this.#log(`chunk server ${address} is skipped until it responds again: ${why}`);
    for (const speed of speeds) {
      [speed.strikes, speed.normalInRow] = [STRIKES_MAX, 0];
      speed.pauseAfter(transferMs);
    }
  }

  /** Deletes the record of a server that is no longer listed. */
  forget(address: string): void {
    this.#speeds.delete(address);
  }

  /**
   * The median of the other servers' worst times. Only peers with a transfer since the server's last strike count, because the others may
   * have become slow too.
   */
  #medianOfPeers(speed: Speed, kind: TransferKind): number | undefined {
    const times: number[] = [];
    for (const { [kind]: peer } of this.#speeds.values()) {
      if (peer !== undefined && peer !== speed && peer.lastEndMs > speed.strikeStartMs) times.push(peer.worstMs);
    }
    return times.sort((a, b) => a - b)[Math.floor((times.length - 1) / 2)];
  }

  #speedOf(address: string, kind: TransferKind): Speed {
    const speeds = this.#speeds.get(address) ?? {};
    this.#speeds.set(address, speeds);
    speeds[kind] ??= new Speed();
    return speeds[kind];
  }
}
