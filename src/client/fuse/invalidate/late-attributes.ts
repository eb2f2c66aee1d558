/**
 * The threads that were sent a directory's attributes, which the kernel caches only when the thread runs again. If this mount changes the
 * directory meanwhile, the old link count and times would then count as fresh: fuse_dir_changed() in fs/fuse does not outdate a reply that
 * is on its way. A notification does.
 */
import { requestNowMs } from "#common/process/request-clock.ts";
import { isRunnable } from "#common/process/system/woken-thread.ts";
import { WAKE_UP_MS } from "./last-entries.ts";

export class LateAttributes {
  /** Two generations of pids by directory, so each is remembered for at least WAKE_UP_MS. */
  #young = new Map<number, Set<number>>();
  #old = new Map<number, Set<number>>();
  #youngSinceMs = 0;

  /** Records a directory's attributes that are about to be sent in a reply. */
  given(directory: number, pid: number): void {
    this.#age();
    const pids = this.#young.get(directory);
    if (pids === undefined) this.#young.set(directory, new Set([pid]));
    else pids.add(pid);
  }

  /** Records that the thread `changer` has changed the directory. Returns whether another thread may still cache the attributes before that. */
  changed(directory: number, changer: number): boolean {
    this.#age();
    let isLate = false;
    for (const generation of [this.#young, this.#old]) {
      for (const pid of generation.get(directory) ?? []) isLate ||= pid !== changer && isRunnable(pid);
      generation.delete(directory);
    }
    return isLate;
  }

  #age(): void {
    const ageMs = requestNowMs() - this.#youngSinceMs;
    if (ageMs < WAKE_UP_MS) return;
    this.#old = ageMs < 2 * WAKE_UP_MS ? this.#young : new Map();
    this.#young = new Map();
    this.#youngSinceMs += ageMs;
  }
}
