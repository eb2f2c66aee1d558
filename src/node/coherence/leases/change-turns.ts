/**
 * Serializes name changes by different sessions in one directory: the next starts when all recalls of the previous one are acknowledged.
 *
 * A change gets its response once every other client has invalidated the directory, including its kernel's dentries. That needs the
 * kernel's directory lock, which a pending call in that directory holds. Two concurrent changes would therefore deadlock. So the later one
 * waits, and is refused ("recalled") if its session has a recall to acknowledge. Its client can then release the lock.
 */
interface Turn<Who> {
  readonly who: Who;
  /** The session's changes in flight. */
  changes: number;
  waiting: (() => void)[];
}

export class ChangeTurns<Who> {
  readonly #turns = new Map<number, Turn<Who>>();

  /** No other session has the turn. */
  isFree(who: Who, ino: number): boolean {
    const turn = this.#turns.get(ino);
    return turn === undefined || turn.who === who;
  }

  /** Takes the turn on all of these inodes; false: another session has it on one of them. */
  take(who: Who, inos: readonly number[]): boolean {
    for (const ino of inos) {
      const turn = this.#turns.get(ino);
      if (turn !== undefined && turn.who !== who) return false;
    }
    for (const ino of inos) {
      const turn = this.#turns.get(ino);
      if (turn === undefined) this.#turns.set(ino, { who, changes: 1, waiting: [] });
      else turn.changes++;
    }
    return true;
  }

  /** Resolves when a retry may succeed: another session's change has recalled leases, or has finished. */
  wait(who: Who, inos: readonly number[]): Promise<void> {
    return new Promise((resolve) => {
      for (const ino of inos) {
        const turn = this.#turns.get(ino);
        if (turn !== undefined && turn.who !== who) turn.waiting.push(resolve);
      }
    });
  }

  /** Leases on these inodes were recalled. */
  recalled(inos: readonly number[]): void {
    for (const ino of inos) {
      const turn = this.#turns.get(ino);
      for (const resolve of turn?.waiting.splice(0) ?? []) resolve();
    }
  }

  leave(inos: readonly number[]): void {
    for (const ino of inos) {
      const turn = this.#turns.get(ino);
      if (turn === undefined || --turn.changes > 0) continue;
      this.#turns.delete(ino);
      for (const resolve of turn.waiting) resolve();
    }
  }
}
