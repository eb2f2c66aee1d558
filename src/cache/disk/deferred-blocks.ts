/**
 * Blocks that found the insert queue full. They hold no pin, so they cost no memory and delay no reader. Those that are still in L1 when the
 * disk has caught up are queued then, so L2 outlasts a burst or a congested disk for as long as L1 does.
 */
import type { ChunkRef } from "../../crypto/chunk-seal.ts";
import type { BlockArena } from "../memory/block-arena.ts";

/** 1 GiB, or several seconds of reads. Bounds the bookkeeping with a large L1. */
const BLOCKS_MAX = 16_384;

/** Consecutive blocks of a chunk, in cells of the arena. */
export interface Insertion {
  readonly ref: ChunkRef;
  readonly first: number;
  readonly cells: readonly number[];
}

interface Deferred extends Insertion {
  readonly stamps: readonly number[];
}

export class DeferredBlocks {
  readonly #arena: BlockArena;
  readonly #blocksMax: number;
  readonly #onLost: (blocks: number) => void;
  /** Oldest first: L1 evicts them in about this order. */
  readonly #runs: Deferred[] = [];
  #blocks = 0;

  constructor(arena: BlockArena, onLost: (blocks: number) => void) {
    this.#arena = arena;
    this.#blocksMax = Math.min(BLOCKS_MAX, arena.cellCount);
    this.#onLost = onLost;
  }

  get blocks(): number {
    return this.#blocks;
  }

  /** The cells must be pinned. They are lost unless the caller caches them in L1. */
  add({ ref, first, cells }: Insertion): void {
    this.#runs.push({ ref, first, cells, stamps: cells.map((cell) => this.#arena.stampOf(cell)) });
    this.#blocks += cells.length;
    while (this.#blocks > this.#blocksMax) this.#onLost(this.#shift().cells.length);
  }

  /** The oldest run that L1 still has, unless it exceeds `blocksMax`. The caller pins its cells before it awaits anything. */
  take(blocksMax: number): Insertion | null {
    // The size comes first: a run that has just found the queue full is not cached yet.
    while (this.#runs[0] !== undefined && this.#runs[0].cells.length <= blocksMax) {
      const run = this.#shift();
      if (run.cells.every((cell, i) => this.#arena.caches(cell, run.stamps[i] as number))) return run;
      this.#onLost(run.cells.length);
    }
    return null;
  }

  clear(): void {
    this.#onLost(this.#blocks);
    this.#runs.length = 0;
    this.#blocks = 0;
  }

  #shift(): Deferred {
    const run = this.#runs.shift() as Deferred;
    this.#blocks -= run.cells.length;
    return run;
  }
}
