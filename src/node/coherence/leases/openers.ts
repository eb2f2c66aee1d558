/**
 * Which sessions may have which inodes of one namespace open without a lease. An open costs no request: a lease stands for it until the lease ends.
 *
 *   held       the session has said that the file is open, as a rule before it acknowledged a recall
 *   recalled   its lease was recalled and it has not acknowledged that: it may be silent
 *   former     leased, held or recalled before its present connection; ends with its next declaration
 */

/** Entries of one session in one namespace: all its leases and as many open files, some 20 MiB. */
const SESSION_ENTRIES_MAX = 524_288;
/** Entries of one tenant, some 80 MiB. A file beyond either limit is not kept for its opener. */
const TENANT_ENTRIES_MAX = 2_097_152;
/** Further entries of a tenant, only for files that are known to be open. The former leases of silent sessions cannot use them up. */
const HELD_RESERVE = 524_288;

/** A budget that is shared by the namespaces of a tenant. */
export interface OpenerBudget {
  entries: number;
}

class Entries {
  readonly held = new Set<number>();
  readonly former = new Set<number>();
  /** The value identifies the latest recall. */
  readonly recalled = new Map<number, object>();

  get size(): number {
    return this.held.size + this.former.size + this.recalled.size;
  }

  has(ino: number): boolean {
    return this.held.has(ino) || this.former.has(ino) || this.recalled.has(ino);
  }
}

export class Openers<Holder> {
  readonly #entries = new Map<Holder, Entries>();
  readonly #budget: OpenerBudget;
  /** These inodes may have lost their last opener. */
  readonly #onReleased: (inos: Iterable<number>) => void;

  constructor(budget: OpenerBudget, onReleased: (inos: Iterable<number>) => void) {
    this.#budget = budget;
    this.#onReleased = onReleased;
  }

  mayBeOpen(ino: number, except: Holder | null): boolean {
    for (const [holder, entries] of this.#entries) if (holder !== except && entries.has(ino)) return true;
    return false;
  }

  /** Whether a session has said that the inode is open, in which case it is a regular file. */
  isHeld(ino: number, except: Holder | null): boolean {
    for (const [holder, { held }] of this.#entries) if (holder !== except && held.has(ino)) return true;
    return false;
  }

  holds(holder: Holder, ino: number): boolean {
    return this.#entries.get(holder)?.held.has(ino) === true;
  }

  holdersOf(ino: number): Holder[] {
    return [...this.#entries].flatMap(([holder, { held }]) => (held.has(ino) ? [holder] : []));
  }

  /** Those of `inos` that each session may have open. */
  among(inos: ReadonlySet<number>): Map<Holder, Set<number>> {
    const found = new Map<Holder, Set<number>>();
    for (const [holder, { held, former, recalled }] of this.#entries) {
      const open = inos.intersection(held).union(inos.intersection(former)).union(inos.intersection(recalled));
      if (open.size > 0) found.set(holder, open);
    }
    return found;
  }

  /** The session no longer keeps these files, whether or not it has them open. */
  forget(holder: Holder, inos: Iterable<number>): void {
    this.#change(holder, ({ held, former, recalled }) => {
      for (const ino of inos) for (const entries of [held, former, recalled]) entries.delete(ino);
    });
  }

  hold(holder: Holder, inos: readonly number[]): void {
    const add = ({ held }: Entries, free: number): void => {
      for (const ino of inos.slice(0, free)) held.add(ino);
    };
    this.#change(holder, add, TENANT_ENTRIES_MAX + HELD_RESERVE);
  }

  release(holder: Holder, inos: readonly number[]): void {
    this.#change(holder, ({ held }) => {
      for (const ino of inos) held.delete(ino);
    });
    this.#onReleased(inos);
  }

  /** Returns the function to call when the session has acknowledged the recall. */
  recalled(holder: Holder, inos: readonly number[]): () => void {
    this.#change(holder, ({ recalled }, free) => {
      for (const ino of inos.slice(0, free)) recalled.set(ino, inos);
    });
    return () => {
      this.#change(holder, ({ recalled }) => {
        for (const ino of inos) if (recalled.get(ino) === inos) recalled.delete(ino);
      });
      this.#onReleased(inos);
    };
  }

  /** The session has lost these leases, and its recalls in flight, without saying what is open. */
  reconnected(holder: Holder, leased: readonly number[]): void {
    this.#change(holder, ({ held, former, recalled }, free) => {
      for (const ino of [...held, ...recalled.keys(), ...leased.slice(0, free)]) former.add(ino);
      held.clear();
      recalled.clear();
    });
  }

  /** These are all the files that the session had open when it connected. */
  declare(holder: Holder, inos: readonly number[]): void {
    const before = [...(this.#entries.get(holder)?.former ?? [])];
    this.#change(holder, ({ former }) => former.clear());
    this.hold(holder, inos);
    this.#onReleased(before);
  }

  end(holder: Holder): void {
    this.reconnected(holder, []);
    this.declare(holder, []);
  }

  /** `change` may add `free` entries. */
  #change(holder: Holder, change: (entries: Entries, free: number) => void, tenantMax = TENANT_ENTRIES_MAX): void {
    const entries = this.#entries.get(holder) ?? new Entries();
    const { size } = entries;
    change(entries, Math.max(0, Math.min(SESSION_ENTRIES_MAX - size, tenantMax - this.#budget.entries)));
    this.#budget.entries += entries.size - size;
    if (entries.size === 0) this.#entries.delete(holder);
    else this.#entries.set(holder, entries);
  }
}
