/**
 * The admission and eviction policy of an organic pool. It keeps its state in memory, and observes one ChunkIndex for additions, removals
 * and pins. DiskCache reports reads and misses, and asks for admission decisions and victims.
 *
 * **Rounds.** A chunk's level is the current round plus one for each read, up to ROUNDS_MAX. The lowest level is evicted first, oldest
 * chunk first. A round ends after one cache size of missed bytes, so a chunk that was read N times survives N rounds. Uncached chunks have
 * a level too (GhostTable), and are admitted only if it exceeds the victim's. A loop larger than the cache therefore keeps a stable part
 * cached, which hits on every pass.
 *
 * **Window.** Levels alone would reject new chunks, even ones reread at short intervals. Chunks that were never read before enter a FIFO window of at
 * least 1% of the cache, and are promoted if they are read there. The window grows on a miss that plain LRU would have hit, and shrinks on
 * a hit that LRU would have missed. At its minimum it admits only one new chunk in ONE_IN, so most of a scan is never written.
 *
 * eviction.test.ts compares this policy with LRU and the optimum.
 */
import { MIB } from "#common/protocol/limits.ts";
import type { ChunkIndex, ChunkIndexObserver } from "../index/chunk-index.ts";
import { GhostTable, LEVELS, TIMES } from "./ghost-table.ts";
import { RecentMisses } from "./recent-misses.ts";

/** Limit on a chunk's lead in rounds, so that a formerly popular chunk is eventually evicted. */
const ROUNDS_MAX = 15;
/** The window's minimum and maximum share of the cache. */
const WINDOW_MIN = 0.01;
const WINDOW_MAX = 0.9;
/** At its minimum, the window admits one in this many new chunks: enough to notice that such chunks are reread. */
const ONE_IN = 8;
/** The window shrinks by this fraction of each miss that LRU would also have had, so that a scan's chance hits do not keep it open. */
const LEAK = 1 / 64;
/** LRU's estimated reach, as a fraction of the cache size. It is below 1 because the clock ignores reordering within the cache. */
const NEAR = 0.8;
/** Clock ticks for one cache size of bytes. */
const TICKS = 16;
/** Ghost entries for each cached chunk. */
const GHOSTS_PER_CHUNK = 1.5;
/** Minimum assumed cache size, so that a few chunks do not end a round. */
const CACHE_MIN_BYTES = 16 * MIB;
/** Limit on the chunks that `victim` examines, which bounds it to about a millisecond. */
const LOOKS_MAX = 2048;
/** The most rounds that a chunk can lag behind, since levels are counted modulo LEVELS. */
const LAG_MAX = LEVELS - 1 - ROUNDS_MAX;
/** From this lag on, each miss lifts LIFTS chunks from the lowest level, which empties it before LAG_MAX. */
const LAG_LIFTED = LAG_MAX - 16;
const LIFTS = 16;
/** Rounds for one full sweep of the ghosts: fewer than it takes for levels to wrap around. */
const SWEEP_PARTS = 16;

/** The number of the window's list, which follows the LEVELS lists of the main part. */
const WINDOW = LEVELS;
const NONE = -1;

/** A chunk's mark: its list + 1 (7 bits), reads in the window (4), blocks read towards the next use (7), when it was used (10). */
const LIST_MASK = 127;
const READS_SHIFT = 7;
const READS_MASK = 15;
const CREDIT_SHIFT = 11;
const CREDIT_MASK = 127;
const TIME_SHIFT = 18;

export class Eviction implements ChunkIndexObserver {
  readonly #index: ChunkIndex;
  readonly #ghosts = new GhostTable();
  readonly #recent = new RecentMisses();
  readonly #first = new Int32Array(LEVELS + 1).fill(NONE);
  readonly #last = new Int32Array(LEVELS + 1).fill(NONE);
  /** Stored bytes of each list's chunks. */
  readonly #listBytes = new Float64Array(LEVELS + 1);
  #totalBytes = 0;
  /** The cache's size when it was last full. 0: it has not been full yet. */
  #cacheBytes = 0;
  #windowShare = WINDOW_MIN;
  #round = 0;
  /** No chunk of the main part is below this level. */
  #lowest = 0;
  /** The elapsed fraction of this round. */
  #roundPart = 0;
  /** The cache's clock, in ticks. It advances with the bytes that plain LRU would have missed. */
  #clock = 0;
  #newcomers = 0;

  constructor(index: ChunkIndex) {
    this.#index = index;
    index.observe(this);
    for (const slot of index.entries()) this.onAdd(slot);
  }

  /** Memory in addition to the index's, in bytes. */
  get memoryBytes(): number {
    return this.#ghosts.memoryBytes;
  }

  /** Records a hit of `blocks` blocks. Reading all of a chunk's cached blocks, at once or in parts, counts as one use. */
  onRead(slot: number, blocks: number): void {
    const mark = this.#index.mark(slot);
    const list = (mark & LIST_MASK) - 1;
    if (list < 0) return;
    const stored = this.#index.storedBlocks(slot);
    const credit = ((mark >>> CREDIT_SHIFT) & CREDIT_MASK) + blocks;
    if (credit < stored) {
      this.#index.setMark(slot, (mark & ~(CREDIT_MASK << CREDIT_SHIFT)) | (credit << CREDIT_SHIFT));
      return;
    }
    const bytes = this.#index.storedBytes(slot);
    if (!this.#isNear(mark >>> TIME_SHIFT)) {
      this.#resizeWindow(-bytes);
      this.#tick(bytes);
    }
    const rest = Math.min(credit - stored, stored - 1);
    const reads = (mark >>> READS_SHIFT) & READS_MASK;
    const windowReads = list === WINDOW ? Math.min(reads + 1, ROUNDS_MAX) : 0;
    this.#index.setMark(slot, makeMark(list, windowReads, rest, this.#clock));
    if (list !== WINDOW) this.#moveToLevel(slot, list, Math.min(Math.max(this.#levelOf(list), this.#round) + 1, this.#round + ROUNDS_MAX));
  }

  /**
   * Records a miss of `bytes` bytes, whether or not they will be inserted. Misses that add up to the whole chunk count as one use.
   * @param chunkBytes the size of the whole chunk
   */
  onMiss(id: Uint8Array, bytes: number, chunkBytes: number): void {
    if (this.#cacheBytes === 0) return;
    const recent = this.#recent.find(id, this.#now);
    if (recent !== null && recent.leftBytes > 0) {
      recent.leftBytes -= bytes;
      this.#onMissed(recent.near, bytes);
    } else if (this.#index.find(id) !== NONE) {
      // The chunk is partly cached, so it already has a level.
      this.#pass(bytes);
    } else {
      const ghost = this.#ghosts.get(id);
      const rounds = ghost === null ? 0 : this.#roundsLeft(ghost.level);
      const near = ghost !== null && this.#isNear(ghost.time);
      this.#recent.set(id, { leftBytes: chunkBytes - bytes, since: this.#now, rounds, near });
      this.#remember(id, Math.min(rounds + 1, ROUNDS_MAX), this.#clock);
      this.#onMissed(near, bytes);
    }
  }

  #onMissed(near: boolean, bytes: number): void {
    this.#resizeWindow(near ? bytes : -bytes * LEAK);
    if (!near) this.#tick(bytes);
    this.#pass(bytes);
  }

  /** Advances the round by the missed bytes. */
  #pass(bytes: number): void {
    this.#roundPart += bytes / this.#cacheBytes;
    if (this.#roundPart >= 1) this.#nextRound();
    if (this.#round - this.#lowest >= LAG_LIFTED) this.#lift();
  }

  /** Whether a full cache should evict other chunks for `bytes` bytes of this one. Call it after `onMiss`. */
  admits(id: Uint8Array, bytes: number): boolean {
    this.#full();
    let recent = this.#recent.find(id, this.#now);
    if (recent === null) {
      const slot = this.#index.find(id);
      const mark = slot === NONE ? 0 : this.#index.mark(slot);
      const list = (mark & LIST_MASK) - 1;
      // Further blocks of a cached chunk may displace lower levels, once the chunk has been reused.
      if (list === WINDOW && ((mark >>> READS_SHIFT) & READS_MASK) > 0) return true;
      if (slot !== NONE && list !== WINDOW) return list < 0 || this.#bytesBelow(this.#levelOf(list)) >= bytes;
      const rounds = this.#roundsBefore(id);
      recent = this.#recent.set(id, { leftBytes: 0, since: this.#now, rounds, near: false });
    }
    recent.verdict ??= this.#judge(recent.rounds, recent.near, bytes);
    return recent.verdict !== "refused";
  }

  #judge(rounds: number, near: boolean, bytes: number): "main" | "window" | "refused" {
    // Require a lead of two levels: a loop's chunks differ by one, depending on where in the loop a round began.
    if (rounds > 0 && this.#bytesBelow(this.#round + rounds - 1) >= bytes) return "main";
    if (near) return "window";
    if (rounds > 0) return "refused";
    return this.#windowShare > WINDOW_MIN || this.#newcomers++ % ONE_IN === 0 ? "window" : "refused";
  }

  /** The next chunk to evict, or -1 if none is evictable. The caller removes it from the index before the next call. */
  victim(): number {
    this.#full();
    let looks = 0;
    while (this.#first[WINDOW] !== NONE && looks++ < LOOKS_MAX) {
      if ((this.#listBytes[WINDOW] as number) <= this.#windowShare * this.#totalBytes) break;
      const slot = this.#unheld(WINDOW);
      if (slot === NONE) break;
      const reads = (this.#index.mark(slot) >>> READS_SHIFT) & READS_MASK;
      const level = this.#round + Math.min(reads + 1, ROUNDS_MAX);
      if (reads === 0 || (level <= this.#lowestLevel() && this.#totalBytes > (this.#listBytes[WINDOW] as number))) return slot;
      this.#moveToLevel(slot, WINDOW, level);
    }
    for (let level = this.#lowestLevel(); level <= this.#round + ROUNDS_MAX; level++) {
      const slot = this.#unheld(level % LEVELS);
      if (slot !== NONE) return slot;
    }
    return this.#unheld(WINDOW);
  }

  onAdd(slot: number): void {
    if (this.#index.pinned(slot)) return;
    const id = this.#index.id(slot);
    const recent = this.#recent.find(id, this.#now);
    const rounds = recent?.rounds ?? this.#roundsBefore(id);
    this.#ghosts.delete(id);
    if (this.#cacheBytes > 0) this.#ghosts.growTowards(this.#index.size * GHOSTS_PER_CHUNK);
    this.#index.setMark(slot, makeMark(NONE, 0, 0, this.#clock));
    // This includes chunks inserted without an admission check, into space left by a larger victim.
    if (this.#cacheBytes > 0 && recent?.verdict !== "main") this.#append(slot, WINDOW);
    else this.#appendToLevel(slot, this.#round + Math.min(rounds + 1, ROUNDS_MAX));
  }

  onRemove(slot: number): void {
    const mark = this.#index.mark(slot);
    const list = (mark & LIST_MASK) - 1;
    if (list < 0) return;
    this.#unlink(slot, list);
    // The cache is empty, and no longer counts as full.
    if (this.#totalBytes === 0) this.#cacheBytes = 0;
    const rounds = list === WINDOW ? ((mark >>> READS_SHIFT) & READS_MASK) + 1 : this.#levelOf(list) - this.#round;
    this.#remember(this.#index.id(slot), Math.min(Math.max(rounds, 1), ROUNDS_MAX), mark >>> TIME_SHIFT);
  }

  onStored(slot: number, deltaBytes: number): void {
    const list = (this.#index.mark(slot) & LIST_MASK) - 1;
    if (list >= 0) this.#count(list, deltaBytes);
  }

  onPinned(slot: number, pinned: boolean): void {
    const list = (this.#index.mark(slot) & LIST_MASK) - 1;
    if (!pinned) {
      this.#index.setMark(slot, makeMark(NONE, 0, 0, this.#clock));
      this.#appendToLevel(slot, this.#round + 1);
    } else if (list >= 0) {
      this.#unlink(slot, list);
    }
  }

  /** The current time, in rounds. */
  get #now(): number {
    return this.#round + this.#roundPart;
  }

  /** Records the current size as the capacity. */
  #full(): void {
    // Chunks inserted before the cache was first full predate the clock, and must not count as recent.
    if (this.#cacheBytes === 0) this.#clock = TICKS;
    this.#cacheBytes = Math.max(CACHE_MIN_BYTES, this.#totalBytes);
  }

  #tick(bytes: number): void {
    if (this.#cacheBytes > 0) this.#clock += (bytes / this.#cacheBytes) * TICKS;
  }

  #isNear(time: number): boolean {
    return ((Math.floor(this.#clock) - time) & (TIMES - 1)) < NEAR * TICKS;
  }

  #resizeWindow(deltaBytes: number): void {
    if (this.#cacheBytes === 0) return;
    this.#windowShare = Math.min(WINDOW_MAX, Math.max(WINDOW_MIN, this.#windowShare + deltaBytes / this.#cacheBytes));
  }

  #nextRound(): void {
    // Extend the round until lagging chunks have been lifted.
    if (this.#round - this.#lowestLevel() >= LAG_MAX) return;
    this.#roundPart = 0;
    this.#round++;
    this.#ghosts.sweep(this.#round - 1, SWEEP_PARTS);
  }

  /** Moves chunks that lag far behind, for lack of evictions, up to the current round. */
  #lift(): void {
    const list = this.#lowestLevel() % LEVELS;
    for (let i = 0; i < LIFTS; i++) {
      const slot = this.#first[list] as number;
      if (slot === NONE) return;
      this.#moveToLevel(slot, list, this.#round);
    }
  }

  /** Rounds that a remembered level is ahead, 0 when it is not. */
  #roundsLeft(level: number): number {
    const ahead = (level - this.#round) & (LEVELS - 1);
    return ahead <= ROUNDS_MAX ? ahead : 0;
  }

  /** A chunk's lead in rounds before its current use, which is already recorded. */
  #roundsBefore(id: Uint8Array): number {
    const ghost = this.#ghosts.get(id);
    return ghost === null ? 0 : Math.max(0, this.#roundsLeft(ghost.level) - 1);
  }

  #remember(id: Uint8Array, rounds: number, time: number): void {
    this.#ghosts.set(id, this.#round + rounds, Math.floor(time), this.#round - 1);
  }

  /** Stored bytes of chunks below a level, plus the window's excess. */
  #bytesBelow(level: number): number {
    let bytes = Math.max(0, (this.#listBytes[WINDOW] as number) - this.#windowShare * this.#totalBytes);
    for (let below = this.#lowestLevel(); below < level; below++) bytes += this.#listBytes[below % LEVELS] as number;
    return bytes;
  }

  /** The lowest occupied level, or one past the highest if there are no chunks. */
  #lowestLevel(): number {
    while (this.#lowest <= this.#round + ROUNDS_MAX && this.#first[this.#lowest % LEVELS] === NONE) this.#lowest++;
    return this.#lowest;
  }

  #levelOf(list: number): number {
    return this.#lowest + ((list - this.#lowest) & (LEVELS - 1));
  }

  /** The first chunk of a list that is not held. */
  #unheld(list: number): number {
    let slot = this.#first[list] as number;
    for (let looks = 0; slot !== NONE && this.#index.isHeld(slot); slot = this.#index.next(slot)) if (++looks === LOOKS_MAX) return NONE;
    return slot;
  }

  #moveToLevel(slot: number, list: number, level: number): void {
    if (list === level % LEVELS) return;
    this.#unlink(slot, list);
    this.#appendToLevel(slot, level);
  }

  #appendToLevel(slot: number, level: number): void {
    this.#lowest = Math.min(this.#lowestLevel(), level);
    this.#append(slot, level % LEVELS);
  }

  #append(slot: number, list: number): void {
    const last = this.#last[list] as number;
    this.#index.setNext(slot, NONE);
    this.#index.setPrevious(slot, last);
    if (last === NONE) this.#first[list] = slot;
    else this.#index.setNext(last, slot);
    this.#last[list] = slot;
    this.#index.setMark(slot, (this.#index.mark(slot) & ~LIST_MASK) | (list + 1));
    this.#count(list, this.#index.storedBytes(slot));
  }

  #unlink(slot: number, list: number): void {
    const next = this.#index.next(slot);
    const previous = this.#index.previous(slot);
    if (previous === NONE) this.#first[list] = next;
    else this.#index.setNext(previous, next);
    if (next === NONE) this.#last[list] = previous;
    else this.#index.setPrevious(next, previous);
    this.#index.setMark(slot, this.#index.mark(slot) & ~LIST_MASK);
    this.#count(list, -this.#index.storedBytes(slot));
  }

  #count(list: number, deltaBytes: number): void {
    this.#listBytes[list] = (this.#listBytes[list] as number) + deltaBytes;
    this.#totalBytes += deltaBytes;
  }
}

function makeMark(list: number, reads: number, credit: number, clock: number): number {
  return (list + 1) | (reads << READS_SHIFT) | (credit << CREDIT_SHIFT) | ((Math.floor(clock) & (TIMES - 1)) << TIME_SHIFT);
}
