/**
 * Recognizes a session that changes one file after another which a second session caches, as `rm -r` does with the output of a job. Each
 * such change waits for a recall of its own, so the node then reclaims the leases that the walk requests ahead.
 */

/** Fewer changes are no walk. A reclaim drops the other mount's cached pages of up to a thousand files. */
const CHANGES_MIN = 8;
/** A longer pause ends a walk. */
const PAUSE_MAX_MS = 1_000;

export class Walks<Who extends object> {
  readonly #walks = new WeakMap<Who, { changes: number; untilMs: number }>();

  /** Records a change, or its request for a range, that had to recall another session's lease. */
  noteRecall(who: Who): void {
    const changes = (this.#current(who)?.changes ?? 0) + 1;
    this.#walks.set(who, { changes, untilMs: performance.now() + PAUSE_MAX_MS });
  }

  isWalking(who: Who): boolean {
    return (this.#current(who)?.changes ?? 0) >= CHANGES_MIN;
  }

  #current(who: Who): { changes: number } | null {
    const walk = this.#walks.get(who);
    return walk !== undefined && performance.now() < walk.untilMs ? walk : null;
  }
}
