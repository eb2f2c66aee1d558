/**
 * The threads whose last call has failed with ESTALE. The kernel retries a call by path only once, so the mount must not fail such a
 * thread's call again. That also holds for the next process of the mount, after a crash or a live upgrade.
 */
import { UNSEEN_PID } from "#client/fs/posix/vfs.ts";

/** Limit on threads that are tracked. The oldest is evicted. */
export const RETRYING_MAX = 1_000;

export class RetryingThreads {
  /** The pid in each slot, or 0. A slot is one write, so a crash leaves it whole. */
  readonly #slots: Int32Array;
  /** The slot of each pid, the oldest first. */
  readonly #slotOf = new Map<number, number>();
  /** When a call of a thread without a pid last failed with ESTALE. */
  unseenAtMs = Number.NEGATIVE_INFINITY;

  /** `slots` may have the threads of a process that has died. */
  constructor(slots: Int32Array = new Int32Array(RETRYING_MAX)) {
    this.#slots = slots;
    for (const [slot, pid] of slots.entries()) if (pid !== 0) this.#slotOf.set(pid, slot);
  }

  get pids(): number[] {
    return [...this.#slotOf.keys()];
  }

  /** Whether the kernel would retry the thread's call by path after ESTALE. Among threads that share a pid, that is unknown. */
  isFirstAttempt(pid: number): boolean {
    return pid !== UNSEEN_PID && !this.#slotOf.has(pid);
  }

  /** Records that the thread's call fails with ESTALE, for any reason. */
  add(pid: number): void {
    if (pid === UNSEEN_PID) this.unseenAtMs = performance.now();
    if (!this.isFirstAttempt(pid)) return;
    if (this.#slotOf.size === this.#slots.length) this.delete(this.#slotOf.keys().next().value ?? 0);
    const slot = this.#slots.indexOf(0);
    this.#slots[slot] = pid;
    this.#slotOf.set(pid, slot);
  }

  /** Records that the thread's call has its reply, and will not be retried. */
  delete(pid: number): void {
    const slot = this.#slotOf.size === 0 ? undefined : this.#slotOf.get(pid);
    if (slot === undefined) return;
    this.#slots[slot] = 0;
    this.#slotOf.delete(pid);
  }
}
