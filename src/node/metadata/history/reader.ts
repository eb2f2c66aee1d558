/**
 * Reads one snapshot: the live rows that have not changed since, and the history's rows of that time. Every step looks the snapshot up
 * again, so a read fails once the snapshot is deleted, and never sees a partly purged history.
 */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { RECORD_KEY_MAX_BYTES } from "#common/protocol/limits.ts";
import type { InodeBundle } from "#common/protocol/messages.ts";
import type { EntrySelection, Listing, RangeResponse, ShardReader } from "../engine.ts";
import { type Records, recordsOf, type StepReads } from "../read-steps.ts";
import type { Statements } from "../tables/database.ts";
import type { Drops } from "../tables/drops.ts";
import { incremented, listingBounds, type ReadFaults, type RowSource, ShardReads } from "../tables/reads.ts";
import type { History } from "./history.ts";

/** Rows of each table that one step passes at least. A directory may have gained millions of entries that the snapshot does not see. */
const WINDOW_MIN_ROWS = 1_024;
/** This bound sorts above every key. */
const NO_END = new Uint8Array(RECORD_KEY_MAX_BYTES + 1).fill(0xff);

export interface SnapshotParts {
  readonly sql: Statements;
  readonly drops: Drops;
  readonly history: History;
  /** Runs a read of one step. */
  readonly read: <T>(read: () => T) => MaybePromise<T>;
  readonly steps: StepReads;
  readonly faults: ReadFaults;
}

function rowsOf({ sql, drops, history }: SnapshotParts, seq: number): RowSource {
  return {
    get: (key) => {
      const live = sql.get.get(key);
      const row = live !== null && live.version <= seq ? live : history.sql.firstAfter.get(key, seq);
      return row !== null && row.version <= seq ? row : null;
    },
    counters: (ino) => history.countersAt(ino, seq),
    range: (from, to, limit) => history.sql.rangeAt.all(from, to ?? NO_END, seq, limit),
    isDropped: (key) => (drops.seqOf(key) ?? Number.POSITIVE_INFINITY) <= seq,
  };
}

export class SnapshotReader implements ShardReader {
  readonly #parts: SnapshotParts;
  readonly #id: number;
  readonly #reads: ShardReads;

  /** @throws NodeError "not_found", as all reads do */
  constructor(parts: SnapshotParts, id: number) {
    this.#parts = parts;
    this.#id = id;
    this.#reads = new ShardReads(rowsOf(parts, parts.history.snapshot(id).seq), parts.faults);
  }

  get(keys: readonly Uint8Array[], maxBytes = Number.POSITIVE_INFINITY): MaybePromise<Records | null> {
    return this.#inSteps(recordsOf(this.#reads, keys, maxBytes, () => 0));
  }

  inode(ino: number, region0MaxBytes: number): MaybePromise<InodeBundle> {
    return this.#atOnce(() => this.#reads.inode(ino, region0MaxBytes));
  }

  lookup(key: Uint8Array, region0MaxBytes: number): ReturnType<ShardReader["lookup"]> {
    return this.#atOnce(() => this.#reads.lookup(key, region0MaxBytes));
  }

  range(from: Uint8Array, to: Uint8Array | null, limit: number, maxBytes: number): MaybePromise<RangeResponse> {
    const read = (start: Uint8Array, end: Uint8Array): RangeResponse => this.#reads.range(start, end, limit, maxBytes);
    return this.#inSteps(this.#firstPage(from, to ?? NO_END, limit, read, ({ records }) => records.length));
  }

  list(dir: number, which: EntrySelection, limit: number, maxBytes: number, region0MaxBytes: number | null): MaybePromise<Listing> {
    if (!(which instanceof Uint8Array)) return this.#atOnce(() => this.#reads.list(dir, which, limit, maxBytes, region0MaxBytes));
    const { from, to } = listingBounds(dir, which);
    const read = (start: Uint8Array, end: Uint8Array): Listing => this.#reads.entries(dir, start, end, limit, maxBytes, region0MaxBytes);
    return this.#inSteps(this.#firstPage(from, to ?? NO_END, limit, read, ({ entries }) => entries.length));
  }

  /** Reads one window of keys in each step, until one has visible rows. */
  *#firstPage<Page extends { more: boolean }>(
    from: Uint8Array,
    to: Uint8Array,
    limit: number,
    read: (from: Uint8Array, to: Uint8Array) => Page,
    lengthOf: (page: Page) => number,
  ): Generator<void, Page> {
    const rows = Math.max(WINDOW_MIN_ROWS, limit);
    for (let start = from; ;) {
      const { nthLiveKey, nthDeadKey } = this.#parts.history.sql;
      const lastLive = nthLiveKey.get(start, to, rows)?.key;
      const last = nthDeadKey.get(start, lastLive ?? to, rows)?.key ?? lastLive;
      if (last === undefined) return read(start, to);
      const end = incremented(last);
      const page = read(start, end);
      if (lengthOf(page) > 0) return { ...page, more: true };
      start = end;
      yield;
    }
  }

  #atOnce<T>(read: () => T): MaybePromise<T> {
    return this.#parts.read(() => {
      this.#parts.history.snapshot(this.#id);
      return read();
    });
  }

  #inSteps<T>(steps: Iterator<void, T>): MaybePromise<T> {
    const next = (): IteratorResult<void, T> => {
      this.#parts.history.snapshot(this.#id);
      return steps.next();
    };
    return this.#parts.steps.read(() => ({ next }));
  }
}
