/**
 * Leases on byte ranges of one namespace's files. They give the reads and writes of all mounts one order (src/client/fs/ranges is the other side).
 *
 *   one user         holds the whole file as an exclusive lease, and has no entry here. When that is recalled, it claims its dirty ranges.
 *   no writer        readers hold leases on the inode, and have no entry either
 *   otherwise        a mount buffers writes only in its writable ranges, and caches only its readable ones. It gets no lease on the inode
 *                    while another has writable ranges, so a flush recalls nothing.
 *
 * The requests for one file are served in order of arrival. A holder needs no range to flush, so it can always return one.
 */

import { Serial } from "#common/async/serial.ts";
import type { RequestOf, ResponseOf } from "#common/protocol/messages.ts";
import { type ByteRange, HeldRanges, hull, overlap, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";

/** Of one holder in one file; a writable range counts twice. Beyond it, all are recalled from that holder. */
const FILE_RANGES_MAX = 8_192;
/** At about 64 bytes each: 16 MiB for a session, and 256 MiB for a tenant. Beyond them a mount writes through. */
const SESSION_RANGES_MAX = 262_144;
const TENANT_RANGES_MAX = 4_194_304;
/** The memory of a holder's entry and its file, in ranges. */
const ENTRY_RANGES = 12;

const REFUSED: ResponseOf<"rangeLease"> = { granted: [], isWhole: false };

export type RangeRecall = Omit<RequestOf<"rangeRecall">, "id">;

export interface RangeHolder {
  /** In all namespaces. */
  rangeCount: number;
  readonly ended: boolean;
  readonly generation: number;
  /** Resolves to the range that the holder has given up; null: its leases have expired. Never rejects. */
  recallRange(recall: RangeRecall): Promise<ByteRange | null>;
}

/** The leases on inodes, as leases.ts offers them. */
interface InodeLeases<Holder> {
  /** See ExclusiveLeases.recall. */
  recallExclusive(who: Holder, ino: number): Promise<unknown> | null;
  /** Ends the leases under which other mounts cache the whole file. */
  recallReaders(who: Holder, ino: number): Promise<unknown> | null;
  grantWhole(who: Holder, ino: number): boolean;
}

class Entry extends HeldRanges {
  /** Of the last request that was granted. */
  lastId = 0;
}

class SharedFile<Holder> {
  readonly entries = new Map<Holder, Entry>();
  readonly turns = new Serial();
  /** Requests that wait or are being served. */
  requests = 0;
  serving: { readonly who: Holder; readonly isWrite: boolean } | null = null;
}

export class RangeLeases<Holder extends RangeHolder> {
  readonly #namespace: string;
  /** Shared by the namespaces of a tenant. */
  readonly #budget: { ranges: number };
  readonly #inodes: InodeLeases<Holder>;
  readonly #files = new Map<number, SharedFile<Holder>>();
  readonly #held = new Map<Holder, Set<number>>();

  constructor(namespace: string, budget: { ranges: number }, inodes: InodeLeases<Holder>) {
    this.#namespace = namespace;
    this.#budget = budget;
    this.#inodes = inodes;
  }

  get isEmpty(): boolean {
    return this.#files.size === 0;
  }

  get inos(): Iterable<number> {
    return this.#files.keys();
  }

  holdersOf(ino: number): Iterable<Holder> {
    return this.#files.get(ino)?.entries.keys() ?? [];
  }

  /** Whether reading, or with `isWrite` writing, the whole file would conflict with ranges that others hold or are about to get. */
  isContested(who: Holder, ino: number, isWrite: boolean): boolean {
    const file = this.#files.get(ino);
    if (file === undefined) return false;
    const { serving } = file;
    if (serving !== null && serving.who !== who && (isWrite || serving.isWrite)) return true;
    return file.entries.entries().some(([holder, entry]) => holder !== who && entry.conflicting(isWrite).size > 0);
  }

  holdsWritable(who: Holder, ino: number, ranges: readonly ByteRange[]): boolean {
    const entry = this.#files.get(ino)?.entries.get(who);
    return entry !== undefined && ranges.every((range) => entry.allows(range, true));
  }

  /** `mayHold` false: the range is only recalled. */
  async lease(who: Holder, request: RequestOf<"rangeLease">, mayHold: boolean): Promise<ResponseOf<"rangeLease">> {
    const { ino, isWrite } = request;
    const { generation } = who;
    const isAwaited = (): boolean => !who.ended && who.generation === generation;
    const file = this.#files.getOrInsertComputed(ino, () => new SharedFile());
    file.requests++;
    return await file.turns.run(async () => {
      file.serving = { who, isWrite };
      try {
        // No other mount gets such leases from here on.
        await this.#inodes.recallExclusive(who, ino);
        if (isWrite) await this.#inodes.recallReaders(who, ino);
        while (isAwaited()) {
          const recalled = this.#recallFor(who, request);
          if (recalled === null) return mayHold ? this.#grant(who, file, request) : REFUSED;
          await recalled;
        }
        return REFUSED;
      } finally {
        file.serving = null;
        file.requests--;
        this.#dropIfUnused(ino, file);
      }
    });
  }

  /** Starts the next recalls that the request must wait for. null: there are none. */
  #recallFor(who: Holder, { ino, isWrite, range, ahead }: RequestOf<"rangeLease">): Promise<unknown> | null {
    if ((this.#files.get(ino)?.entries.get(who)?.size ?? 0) > FILE_RANGES_MAX) return this.#recall(who, ino, "write", WHOLE_FILE);
    const holders = this.#conflicting(who, ino, range, isWrite);
    if (holders.length === 0) return null;
    const wanted = ahead.reduce(hull, range);
    return Promise.all(holders.map((holder) => this.#recall(holder, ino, isWrite ? "write" : "read", range, wanted)));
  }

  #grant(who: Holder, file: SharedFile<Holder>, request: RequestOf<"rangeLease">): ResponseOf<"rangeLease"> {
    const { ino, id, isWrite, range, ahead, wantsWhole } = request;
    if (isWrite && wantsWhole && file.requests === 1 && this.#inodes.grantWhole(who, ino)) {
      this.release(who, ino);
      return { granted: [], isWhole: true };
    }
    if (!this.#hasSpace(who)) return REFUSED;
    const taken = [...file.entries].flatMap(([holder, entry]) => (holder === who ? [] : [entry.conflicting(isWrite)]));
    const around = ahead.filter((one) => overlap(one, range)).reduce(hull, range);
    const granted = [
      taken.reduce((free, set) => set.gapAround(range, free), around),
      ...ahead.filter((one) => !overlap(one, range) && !taken.some((set) => set.overlaps(one))),
    ];
    this.#change(who, ino, (entry) => {
      entry.lastId = id;
      for (const one of granted) entry.add(one, isWrite);
    });
    return { granted, isWhole: false };
  }

  /** Resolves when other holders have flushed their writes in the range. */
  async flush(who: Holder, ino: number, range: ByteRange): Promise<void> {
    await this.#inodes.recallExclusive(who, ino);
    // One flush buys an exact mtime. With many writers, each stat would cost as many.
    const flushed = this.#conflicting(who, ino, WHOLE_FILE, false).length === 1 ? WHOLE_FILE : range;
    await Promise.all(this.#conflicting(who, ino, flushed, false).map((holder) => this.#recall(holder, ino, "flush", flushed)));
  }

  /** Records buffered writes, so that other holders' accesses recall them. It takes nothing from those. False: over a limit. */
  claim(who: Holder, ino: number, ranges: readonly ByteRange[]): boolean {
    if (!this.#hasSpace(who) || (this.#files.get(ino)?.entries.get(who)?.size ?? 0) > 2 * FILE_RANGES_MAX) return false;
    this.#change(who, ino, (entry) => {
      for (const range of ranges) entry.add(range, true);
    });
    return true;
  }

  release(who: Holder, ino: number): void {
    this.#change(who, ino, (entry) => entry.yieldTo(WHOLE_FILE, true));
  }

  releaseAll(who: Holder): void {
    for (const ino of [...(this.#held.get(who) ?? [])]) this.release(who, ino);
  }

  #hasSpace(who: Holder): boolean {
    return who.rangeCount < SESSION_RANGES_MAX && this.#budget.ranges < TENANT_RANGES_MAX;
  }

  #conflicting(who: Holder, ino: number, range: ByteRange, isWrite: boolean): Holder[] {
    const entries = [...(this.#files.get(ino)?.entries ?? [])];
    return entries.flatMap(([holder, entry]) => (holder !== who && entry.conflicting(isWrite).overlaps(range) ? [holder] : []));
  }

  async #recall(holder: Holder, ino: number, purpose: RangeRecall["purpose"], range: ByteRange, wanted = range): Promise<void> {
    const entry = this.#files.get(ino)?.entries.get(holder);
    // Each recall can split a range in two.
    if (purpose !== "flush" && (entry?.size ?? 0) > FILE_RANGES_MAX && range !== WHOLE_FILE)
      return await this.#recall(holder, ino, "write", WHOLE_FILE);
    const yielded = await holder.recallRange({ ns: this.#namespace, ino, after: entry?.lastId ?? 0, purpose, range, wanted });
    if (yielded === null) this.release(holder, ino);
    else if (purpose !== "flush") this.#change(holder, ino, (held) => held.yieldTo(hull(range, yielded), purpose === "write"));
  }

  /** Keeps the counts and the indexes right. An entry exists only while it has a range. */
  #change(who: Holder, ino: number, change: (entry: Entry) => void): void {
    const file = this.#files.getOrInsertComputed(ino, () => new SharedFile());
    const entry = file.entries.getOrInsertComputed(who, () => new Entry());
    const held = this.#held.getOrInsertComputed(who, () => new Set()).add(ino);
    const weight = (): number => (entry.size === 0 ? 0 : ENTRY_RANGES + entry.size);
    const before = weight();
    change(entry);
    who.rangeCount += weight() - before;
    this.#budget.ranges += weight() - before;
    if (entry.size > 0) return;
    file.entries.delete(who);
    held.delete(ino);
    if (held.size === 0) this.#held.delete(who);
    this.#dropIfUnused(ino, file);
  }

  #dropIfUnused(ino: number, { entries, requests }: SharedFile<Holder>): void {
    if (entries.size === 0 && requests === 0) this.#files.delete(ino);
  }
}
