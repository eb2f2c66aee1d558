/** A file's right to buffer and cache under POSIX order. Only the events of TRANSITIONS change it. */
import { UNKNOWN_BASE, type WriteBase } from "../records/write-base.ts";

interface Parts {
  /**
   * The right to buffer without a range. The leases that also allow write-behind are in ../shard/write-behind.ts.
   *
   *   none       each write needs a writable range
   *   private    this mount has had an exclusive lease since it created the file, so no other has it open
   *   whole      it has an exclusive lease
   *   recalled   that has ended, as by a node's shutdown, but no other mount has written since. It may buffer during an outage.
   */
  lease: "none" | "private" | "whole" | "recalled";
  /**
   * The cached inode, while this mount has ranges instead of a lease on it.
   *
   *   outdated   it may lack any change
   *   partial    it lacks only flushes, but those may lie in the newest range
   *   current    it has every write in this mount's ranges
   */
  view: "outdated" | "partial" | "current";
  /**
   * The buffered writes, while there are any.
   *
   *   ordered       each had its range, so their flush recalls nothing
   *   unannounced   other mounts may cache older bytes there
   *   doubted       they may have lost their ranges with the connection. The next declaration tells.
   *   late          they have lost them. No further write is buffered before their flush, which must not replace newer data.
   */
  writes: "ordered" | "unannounced" | "doubted" | "late";
}

/** An event's effect. For each part that changes: its next value, or that for each previous value that changes. */
type Transition = { readonly [P in keyof Parts]?: Parts[P] | Partial<Record<Parts[P], Parts[P]>> };

const TRANSITIONS = {
  created: { lease: "private" },
  wholeGranted: { lease: "whole", view: "outdated" },
  /** The lease on the inode remains. */
  exclusiveRecalled: { lease: "recalled" },
  /** Another mount has changed the inode, or is about to write. */
  changed: { lease: "none", view: "outdated" },
  reconnected: { lease: "none", view: "outdated", writes: { ordered: "unannounced" } },

  /** The node reports changes only to holders of ranges. */
  firstRangeGranted: { view: "outdated" },
  rangeGranted: { view: { current: "partial" } },
  /** The inode was fetched by a request that began after all events that outdate the view. */
  fetched: { view: "current" },

  /** All earlier writes are flushed or discarded. */
  firstWrite: { writes: "ordered" },
  wroteWithoutRange: { writes: { ordered: "unannounced" } },
  rangesDoubted: { writes: { ordered: "doubted", unannounced: "doubted" } },
  rangesConfirmed: { writes: { doubted: "unannounced" } },
  rangesLost: { writes: "late" },
} satisfies Record<string, Transition>;

export type DoubtEvent = "rangesDoubted" | "rangesLost";
export type FileEvent = keyof typeof TRANSITIONS;

function next<V extends string>(value: V, rule: V | Partial<Record<V, V>> | undefined): V {
  return typeof rule === "string" ? rule : (rule?.[value] ?? value);
}

export class FileState implements Readonly<Parts> {
  #lease: Parts["lease"] = "none";
  #view: Parts["view"] = "outdated";
  #writes: Parts["writes"] = "ordered";
  #base = UNKNOWN_BASE;
  /** See WriteBase. Writes that became late in another way, or were claimed again since, may have been overtaken before a lapse. */
  #hasLapsed = false;

  get lease(): Parts["lease"] {
    return this.#lease;
  }

  get view(): Parts["view"] {
    return this.#view;
  }

  get writes(): Parts["writes"] {
    return this.#writes;
  }

  get isExclusive(): boolean {
    return this.#lease === "private" || this.#lease === "whole";
  }

  /** The stored state when doubted or late writes were last known to be the newest. null if the writes are neither. */
  get base(): WriteBase | null {
    if (this.#writes !== "doubted" && this.#writes !== "late") return null;
    return this.#hasLapsed ? { ...this.#base, hasLapsed: true } : this.#base;
  }

  on(event: Exclude<FileEvent, DoubtEvent>): void;
  /** An earlier doubt keeps its base. */
  on(event: DoubtEvent, base: WriteBase): void;
  on(event: FileEvent, base = UNKNOWN_BASE): void {
    const { lease, view, writes }: Transition = TRANSITIONS[event];
    if (this.base === null) this.#base = base;
    if (event === "rangesLost") this.#hasLapsed ||= this.#writes === "doubted";
    else if (event === "rangesConfirmed" || event === "firstWrite") this.#hasLapsed = false;
    this.#lease = next(this.#lease, lease);
    this.#view = next(this.#view, view);
    this.#writes = next(this.#writes, writes);
  }

  /** This mount has stored `base` without replacing newer data. */
  committed(base: WriteBase): void {
    this.#base = base;
  }
}
