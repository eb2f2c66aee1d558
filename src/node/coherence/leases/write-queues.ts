/**
 * Sessions that contend for an inode take turns in order of arrival. A session joins the queue after a conflict. While it has the turn, other
 * sessions' commits of the inode wait, so the state that it fetches is still current when its own commit arrives. That commit ends
 * the turn, unless the session keeps it for the next delta of a flush.
 *
 * A turn only schedules: the checks of a delta keep it correct. So a turn can be revoked at any time, and the queues need not survive a restart.
 */
import { withTimeout } from "#common/async/timeout.ts";
import type { Delta } from "#common/protocol/messages.ts";
import { inodeOfKey, isAttrKey } from "#common/protocol/model/record-keys.ts";

/** A holder that has missed a heartbeat (a third of a lease) by a wide margin is frozen or dead. */
const SILENCE_MAX_MS = 2_500;
/** Limit for a holder that is alive: enough to compact a region. */
const TURN_MAX_MS = 10_000;
/** Limit for a session that only sent a commit. It may never retry. */
const UNCLAIMED_TURN_MAX_MS = 1_000;
/** A kept turn ends if its commit waits this long for recalls: an acknowledgement may depend on a call that waits in this queue. */
const EXTENDED_RECALL_MAX_MS = 1_000;
/** A request waits this long at most, far below a client's timeout. The session keeps its place. */
const WAIT_MAX_MS = 5_000;
/** Places of one session in one namespace. Bounds the node's memory; beyond it a session retries without a turn. */
const SESSION_PLACES_MAX = 256;

export interface Contender {
  /** See Session.silentSinceMs. */
  readonly silentSinceMs: number;
  readonly ended: boolean;
}

interface Place<Who> {
  readonly who: Who;
  /** The session has joined explicitly, and will leave. */
  isClaimed: boolean;
  /** The session's kernel may hold a directory's lock while it waits. */
  locksDirectory: boolean;
  /** The turn outlasts the next commit. */
  isExtended: boolean;
  readonly waiters: Set<() => void>;
}

interface Queue<Who> {
  /** The first place in the queue has the turn. */
  readonly places: Place<Who>[];
  turnSinceMs: number;
  timer?: Timer;
}

export class WriteQueues<Who extends Contender> {
  readonly #queues = new Map<number, Queue<Who>>();
  readonly #placeCounts = new Map<Who, number>();

  get isEmpty(): boolean {
    return this.#queues.size === 0;
  }

  /** Resolves to false when the session can proceed, and to true when it is still queued and must ask again. */
  async join(who: Who, ino: number, locksDirectory: boolean): Promise<boolean> {
    return await this.#wait(who, ino, { isClaimed: true, locksDirectory });
  }

  /** The inodes with a queue whose attributes the delta writes, in the order in which turns are taken. */
  contended({ puts }: Pick<Delta, "puts">): number[] {
    const inos = puts.filter(({ key }) => isAttrKey(key)).map(({ key }) => inodeOfKey(key));
    return inos.filter((ino) => this.#queues.has(ino)).sort((a, b) => a - b);
  }

  /** Delays a commit until it is the session's turn. If the commit then conflicts, the session has the turn for its retry. */
  async admit(who: Who, inos: readonly number[], locksDirectory: boolean): Promise<void> {
    for (const ino of inos) if (await this.#wait(who, ino, { isClaimed: false, locksDirectory })) return;
  }

  /** Has no effect unless the session has the turn, and does not extend its time limit. */
  keep(who: Who, ino: number): void {
    const holder = this.#queues.get(ino)?.places[0];
    if (holder?.who === who) holder.isExtended = true;
  }

  /** The session's commit is applied, and its response waits for `recalls`. */
  committed(who: Who, inos: readonly number[], recalls: Promise<unknown> | null): void {
    for (const ino of inos) {
      const holder = this.#queues.get(ino)?.places[0];
      if (holder?.who !== who || !holder.isExtended) {
        this.leave(who, [ino]);
        continue;
      }
      holder.isExtended = false;
      if (recalls === null) continue;
      const timer = setTimeout(() => this.leave(who, [ino]), EXTENDED_RECALL_MAX_MS).unref();
      void recalls.then(() => clearTimeout(timer));
    }
  }

  leave(who: Who, inos: readonly number[]): void {
    for (const ino of inos) {
      const queue = this.#queues.get(ino);
      const index = queue?.places.findIndex((place) => place.who === who) ?? -1;
      if (queue === undefined || index < 0) continue;
      this.#remove(queue, index);
      if (index === 0) this.#advance(ino, queue);
    }
  }

  /**
   * The session's commit has to wait for a directory (change-turns.ts). That can depend on a waiter in these queues, whose kernel keeps the directory
   * locked. Gives up such turns to prevent a deadlock.
   */
  yieldToDirectoryLocks(who: Who, inos: readonly number[]): void {
    const blocksOne = (ino: number) => this.#queues.get(ino)?.places.some((place) => place.who !== who && place.locksDirectory) === true;
    this.leave(who, inos.filter(blocksOne));
  }

  async #wait(who: Who, ino: number, { isClaimed, locksDirectory }: Pick<Place<Who>, "isClaimed" | "locksDirectory">): Promise<boolean> {
    const queue = this.#queues.get(ino) ?? { places: [], turnSinceMs: performance.now() };
    const place = queue.places.find((known) => known.who === who) ?? this.#add(queue, who);
    if (place === null) return false;
    place.isClaimed ||= isClaimed;
    place.locksDirectory ||= locksDirectory;
    if (!this.#queues.has(ino)) {
      this.#queues.set(ino, queue);
      this.#watch(ino, queue);
    }
    if (queue.places[0] === place) return false;
    const { promise, resolve } = Promise.withResolvers<boolean>();
    const wake = (): void => resolve(false);
    place.waiters.add(wake);
    try {
      return await withTimeout(promise, WAIT_MAX_MS, () => true);
    } finally {
      place.waiters.delete(wake);
    }
  }

  #add(queue: Queue<Who>, who: Who): Place<Who> | null {
    const count = this.#placeCounts.get(who) ?? 0;
    if (count >= SESSION_PLACES_MAX) return null;
    this.#placeCounts.set(who, count + 1);
    const place: Place<Who> = { who, isClaimed: false, locksDirectory: false, isExtended: false, waiters: new Set() };
    queue.places.push(place);
    return place;
  }

  #remove({ places }: Queue<Who>, index: number): void {
    for (const { who, waiters } of places.splice(index, 1)) {
      const count = (this.#placeCounts.get(who) ?? 1) - 1;
      if (count === 0) this.#placeCounts.delete(who);
      else this.#placeCounts.set(who, count);
      for (const wake of waiters) wake();
    }
  }

  /** Passes the turn to the next session that is alive. */
  #advance(ino: number, queue: Queue<Who>): void {
    clearTimeout(queue.timer);
    queue.turnSinceMs = performance.now();
    while (queue.places.length > 0 && remainingMs(queue) <= 0) this.#remove(queue, 0);
    const [holder] = queue.places;
    if (holder === undefined) {
      this.#queues.delete(ino);
      return;
    }
    for (const wake of holder.waiters) wake();
    this.#watch(ino, queue);
  }

  #watch(ino: number, queue: Queue<Who>): void {
    queue.timer = setTimeout(() => {
      if (remainingMs(queue) > 0) return this.#watch(ino, queue);
      this.#remove(queue, 0);
      this.#advance(ino, queue);
    }, remainingMs(queue)).unref();
  }
}

/** The time until the present turn expires, unless its holder is heard again. */
function remainingMs({ places: [holder], turnSinceMs }: Queue<Contender>): number {
  if (holder === undefined || holder.who.ended) return 0;
  const limitMs = turnSinceMs + (holder.isClaimed ? TURN_MAX_MS : UNCLAIMED_TURN_MAX_MS);
  return Math.max(0, Math.min(limitMs, holder.who.silentSinceMs + SILENCE_MAX_MS) - performance.now());
}
