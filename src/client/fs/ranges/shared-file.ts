/** A file of which the node may know ranges for this mount. */

import { Serial } from "#common/async/serial.ts";
import { HeldRanges } from "#common/protocol/model/byte-ranges.ts";
import type { Inode } from "../inodes/inode.ts";
import { RangeForecast } from "./range-forecast.ts";

export class SharedFile {
  inode: Inode;
  /** Without claimed ranges: those only make the node recall buffered writes. */
  held = new HeldRanges();
  /** The node may have ranges of it, granted or claimed. */
  isKnownToNode = false;
  readonly reads = new RangeForecast();
  readonly writes = new RangeForecast();
  /** The last request. `done` never rejects. */
  request: { readonly id: number; readonly done: Promise<unknown> } | null = null;
  /** An exclusive lease was recalled before it could be used. A range is always used once. */
  isContended = false;
  /** Logical times: of the last change that may be missing from the inode, of the last grant, and of the start of the last fetch. */
  changedAt = 0;
  grantedAt = 0;
  fetchedAt = -1;
  /** performance.now() of the last grant, and of the last write or claim; null: the node has no writable range. */
  grantedMs = Number.NEGATIVE_INFINITY;
  writtenMs: number | null = null;
  readonly #turns = new Serial();
  #steps = 0;

  constructor(inode: Inode) {
    this.inode = inode;
  }

  get isBusy(): boolean {
    return this.#steps > 0;
  }

  /** Requests and releases run one at a time, so that the node sees them in this order. */
  async inTurn<T>(step: () => Promise<T>): Promise<T> {
    this.#steps++;
    try {
      return await this.#turns.run(step);
    } finally {
      this.#steps--;
    }
  }

  /** Its dirty ranges are about to be claimed. */
  claimed(): void {
    this.isKnownToNode = true;
    this.writtenMs = performance.now();
  }

  dropRanges(): void {
    this.held = new HeldRanges();
  }
}
