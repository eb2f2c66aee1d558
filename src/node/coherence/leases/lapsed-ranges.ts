/**
 * Tracks which bytes other sessions change after a silent session's ranges have *lapsed*. When that session returns, it applies its
 * buffered writes only if their bytes are unchanged (src/client/fs/ranges/dirty-ranges.ts). One for each tenant.
 *
 * Records are encrypted, so only a commit can tell which bytes it changes. It withholds that, unless its mount was recently refused here.
 * All of this lives in memory, and is limited. A byte whose fate is not known for certain is "unknown", never "unchanged".
 */
import { NodeError } from "#common/protocol/errors.ts";
import type { ChangedFile, Fate } from "#common/protocol/messages.ts";
import { type ByteRange, RANGE_END, RangeSet } from "#common/protocol/model/byte-ranges.ts";
import { QueueSet } from "#common/queue-map.ts";

/** At about 64 bytes a range, the limit allows 64 MiB. Beyond it the oldest lapse is forgotten. */
const TENANT_RANGES_MAX = 1_048_576;
/** The limit on the ranges of one lapse, which bounds the time for a change. */
const LAPSE_RANGES_MAX = 65_536;
/** The memory of a lapse, in ranges. */
const LAPSE_RANGES = 12;

export interface LapsingHolder {
  /** The holder calls it when none of its buffered writes is late any more. */
  onSettled?: () => void;
}

/** The ranges that one session has lost in one file. */
class Lapse {
  readonly holder: object;
  readonly file: string;
  /** The lost bytes that no commit has named since. */
  readonly unchanged = new RangeSet();
  readonly changed = new RangeSet();
  /** Whether `changed` has all changes. */
  isComplete = true;

  constructor(holder: object, file: string) {
    this.holder = holder;
    this.file = file;
  }

  get weight(): number {
    return LAPSE_RANGES + this.unchanged.size + this.changed.size;
  }

  /** `ranges` null: any byte may have changed. */
  noteChange(ranges: readonly ByteRange[] | null): void {
    if (ranges === null) this.isComplete = false;
    for (const range of ranges ?? []) {
      if (!this.unchanged.overlaps(range)) continue;
      // Truncates always fit, because their ranges merge into one.
      if (this.weight >= LAPSE_RANGES_MAX && range.end !== RANGE_END) this.isComplete = false;
      else {
        this.unchanged.remove(range);
        this.changed.add(range);
      }
    }
  }
}

export class LapsedRanges {
  readonly #byAge = new QueueSet<Lapse>();
  readonly #byFile = new Map<string, Set<Lapse>>();
  readonly #byHolder = new Map<object, Map<string, Lapse>>();
  readonly #rangesMax: number;
  #ranges = 0;

  constructor(rangesMax = TENANT_RANGES_MAX) {
    this.#rangesMax = rangesMax;
  }

  /** Records that the holder loses these writable ranges without a flush. An earlier lapse stays, because its writes may still be buffered. */
  add(holder: LapsingHolder, ns: string, ino: number, ranges: readonly ByteRange[]): void {
    const file = fileKey(ns, ino);
    if (ranges.length === 0 || this.#byHolder.get(holder)?.has(file) === true) return;
    const lapse = new Lapse(holder, file);
    for (const range of ranges) lapse.unchanged.add(range);
    this.#byAge.add(lapse);
    this.#byFile.getOrInsertComputed(file, () => new Set()).add(lapse);
    this.#byHolder.getOrInsertComputed(holder, () => new Map()).set(file, lapse);
    holder.onSettled = () => this.forget(holder);
    this.#grow(lapse.weight);
  }

  /**
   * Call it before a commit of the inodes `inos` is applied. Returns the function to call when it becomes visible, or null if there is no need.
   * @param changed see Delta
   * @throws NodeError "lapsed" if the commit withholds its ranges
   */
  watch(
    who: object | null,
    ns: string,
    inos: () => readonly number[],
    changed: readonly ChangedFile[] | null | undefined,
  ): (() => void) | null {
    if (this.#byFile.size === 0) return null;
    const watched = inos().flatMap((ino) =>
      [...(this.#byFile.get(fileKey(ns, ino)) ?? [])].flatMap((lapse) =>
        lapse.holder !== who && lapse.unchanged.size > 0 ? [{ ino, lapse }] : [],
      ),
    );
    if (watched.length === 0) return null;
    if (changed === null) throw new NodeError("lapsed", "a silent session may have buffered writes in the file; name the changed bytes");
    return () => {
      for (const { ino, lapse } of watched) {
        if (!this.#byAge.has(lapse)) continue;
        const { weight } = lapse;
        for (const file of changed ?? [{ ino, ranges: null }]) if (file.ino === ino) lapse.noteChange(file.ranges);
        this.#grow(lapse.weight - weight);
      }
    };
  }

  /** Whether other sessions have changed any of these bytes since the holder lost them. */
  fateOf(holder: object, ns: string, ino: number, ranges: readonly ByteRange[]): Fate {
    const lapse = this.#byHolder.get(holder)?.get(fileKey(ns, ino));
    if (lapse === undefined) return "unknown";
    if (ranges.some((range) => lapse.changed.overlaps(range))) return "changed";
    return lapse.isComplete && ranges.every((range) => lapse.unchanged.covers(range)) ? "unchanged" : "unknown";
  }

  forget(holder: object): void {
    for (const lapse of this.#byHolder.get(holder)?.values() ?? []) this.#remove(lapse);
  }

  #grow(ranges: number): void {
    this.#ranges += ranges;
    while (this.#ranges > this.#rangesMax) this.#remove(this.#byAge.oldest as Lapse);
  }

  #remove(lapse: Lapse): void {
    const { holder, file } = lapse;
    const [ofFile, ofHolder] = [this.#byFile.get(file), this.#byHolder.get(holder)];
    this.#byAge.delete(lapse);
    if (ofFile?.delete(lapse) === true && ofFile.size === 0) this.#byFile.delete(file);
    if (ofHolder?.delete(file) === true && ofHolder.size === 0) this.#byHolder.delete(holder);
    this.#ranges -= lapse.weight;
  }
}

function fileKey(ns: string, ino: number): string {
  return `${ino} ${ns}`;
}
