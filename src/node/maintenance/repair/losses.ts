/** What a repair has cost one database, in a bounded number of lines. */

/** A message names this many inodes or tenants. A cut file can lose millions. */
const NAMED_MAX = 100;

/** The database cannot be repaired honestly, and stays as it is. The message has the cause and the remedy. */
export class Unrepairable extends Error {}

export function listed(names: Iterable<string | number>): string {
  const all = [...names];
  return all.slice(0, NAMED_MAX).join(", ") + (all.length > NAMED_MAX ? " and more" : "");
}

/** Counts records, and remembers the first of their inodes. */
class Tally {
  #records = 0;
  readonly #inodes = new Set<number>();

  add(inode: number): void {
    this.#records++;
    if (inode !== 0 && this.#inodes.size <= NAMED_MAX) this.#inodes.add(inode);
  }

  lines(title: string): string[] {
    if (this.#records === 0) return [];
    const inodes = this.#inodes.size === 0 ? "" : `, of inode ${listed([...this.#inodes].sort((a, b) => a - b))}`;
    return [`${title}: ${this.#records} record${this.#records === 1 ? "" : "s"}${inodes}`];
  }
}

export class Losses {
  readonly lost = new Tally();
  readonly outdated = new Tally();
  readonly lostInSnapshots = new Tally();
  readonly outdatedInSnapshots = new Tally();
  /** Other losses, one line each. */
  readonly notes: string[] = [];

  get lines(): string[] {
    return [
      ...this.lost.lines("lost"),
      ...this.outdated.lines("possibly outdated"),
      ...this.lostInSnapshots.lines("lost in snapshots"),
      ...this.outdatedInSnapshots.lines("possibly outdated in snapshots"),
      ...this.notes,
    ];
  }
}
