/** The approximate size in etcd of each part of a namespace's log. */

/** Entries are counted in runs of about this size, so that a long log takes little memory. */
const RUN_BYTES = 16 * 1024;
/** An entry's key, and etcd's own fields. */
const ENTRY_OVERHEAD_BYTES = 150;

export class LogSize {
  /** The log may neither be truncated nor grow. See log-retention.ts. */
  isAtLimit = false;
  /** The sizes of runs of deltas. `seq` is a run's last delta. */
  #runs: { seq: number; bytes: number }[] = [];

  /** An entry that is counted already is ignored. */
  add(seq: number, valueBytes: number): void {
    const last = this.#runs.at(-1);
    const bytes = valueBytes + ENTRY_OVERHEAD_BYTES;
    if (last !== undefined && seq <= last.seq) return;
    if (last === undefined || last.bytes >= RUN_BYTES) this.#runs.push({ seq, bytes });
    else [last.seq, last.bytes] = [seq, last.bytes + bytes];
  }

  truncated(base: number): void {
    this.#runs = this.#runs.filter(({ seq }) => seq > base);
  }

  /** The size of the deltas after `after`, up to and including `upTo`. */
  bytesBetween(after: number, upTo: number): number {
    return this.#runs.reduce((sum, { seq, bytes }) => (seq > after && seq <= upTo ? sum + bytes : sum), 0);
  }

  /** The delta up to which the log must be truncated to fit in `bytes`; 0 if it fits. */
  baseFor(bytes: number): number {
    let left = bytes;
    for (const run of this.#runs.toReversed()) {
      left -= run.bytes;
      if (left < 0) return run.seq;
    }
    return 0;
  }
}
