/**
 * Moves small segments into shared cells when there are many, or write buffers run short. Even a tiny segment takes a 64 KiB cell, so a few
 * thousand files with one buffered line each would fill the buffers and force a flush on every write.
 */
import type { BlockArena } from "#client/cache/memory/block-arena.ts";
import { BLOCK_BYTES } from "#common/protocol/limits.ts";
import type { Segment } from "../inodes/segment.ts";

/** A write to a segment in a shared cell copies it out again: this bounds the copy. */
const SHARED_MAX_BYTES = BLOCK_BYTES / 4;
/** Keeps the segments of a cell below the 65,535 pins that it can have. */
const ALIGN_BYTES = 16;

/** This many small segments take 16 MiB of cells. With fewer files, no write pays for a copy. */
const CANDIDATES_MAX = 256;

interface SharedCell {
  readonly cell: number;
  usedBytes: number;
  segments: number;
}

export class SharedCells {
  readonly #arena: BlockArena;
  readonly #onCellFreed: () => void;
  /** Small segments that have a cell of their own. */
  readonly #candidates = new Set<Segment>();

  constructor(arena: BlockArena, onCellFreed: () => void) {
    this.#arena = arena;
    this.#onCellFreed = onCellFreed;
  }

  written(segment: Segment | null): void {
    if (segment !== null && segment.length <= SHARED_MAX_BYTES) this.#candidates.add(segment);
    if (this.#candidates.size > CANDIDATES_MAX) this.share();
  }

  released(segment: Segment): void {
    this.#candidates.delete(segment);
  }

  /** Returns whether that has freed a cell. */
  share(): boolean {
    let hasFreed = false;
    let shared: SharedCell | null = null;
    for (const segment of this.#candidates) {
      const [own] = segment.cells;
      const { length } = segment;
      if (own === undefined || !segment.isMutable || length > SHARED_MAX_BYTES) continue;
      if (shared === null || shared.usedBytes + length > BLOCK_BYTES) shared = { cell: own, usedBytes: 0, segments: 0 };
      else {
        segment.copyTo(this.#arena.bytes(shared.cell), shared.usedBytes, 0, length);
        this.#arena.unpin(own, length);
        this.#onCellFreed();
        hasFreed = true;
      }
      this.#place(segment, shared);
    }
    this.#candidates.clear();
    return hasFreed;
  }

  #place(segment: Segment, shared: SharedCell): void {
    const { cell, usedBytes: at } = shared;
    shared.segments++;
    shared.usedBytes += Math.ceil(segment.length / ALIGN_BYTES) * ALIGN_BYTES;
    const leave = (): void => {
      if (--shared.segments > 0) return;
      this.#arena.unpin(cell, shared.usedBytes);
      this.#onCellFreed();
    };
    segment.moveTo({ cell, bytes: this.#arena.bytes(cell).subarray(at, at + segment.length), leave });
  }
}
