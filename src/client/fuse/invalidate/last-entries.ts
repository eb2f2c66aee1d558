/**
 * The entry that each thread has received last. The kernel caches an entry only when its thread runs again (fuse_dentry_revalidate() and
 * fuse_iget() in fs/fuse). An invalidation that comes before that has no effect, so it must wait for the thread.
 */
import type { Name } from "#client/fs/posix/vfs.ts";
import { requestNowMs } from "#common/process/request-clock.ts";
import { untilRun } from "#common/process/system/woken-thread.ts";

/** A thread is assumed to get a CPU within this time after its reply. Linux sets no bound, so LIMITS.md names this one. */
export const WAKE_UP_MS = 500;
/** A thread's entry is kept at least this long, for ../ops/rename-race.ts. That is far more than lies between a call's two lookups. */
const REMEMBERED_MS = 5_000;

export interface LastEntry {
  readonly directory: number;
  readonly name: Name;
  readonly ino: number;
  readonly atMs: number;
  /** ../ops/rename-race.ts explains a placeholder. */
  readonly kind: "directory" | "placeholder" | "other";
  /** The inodes of a listing, whose `name` is empty and whose `ino` is 0. */
  readonly listed: readonly number[] | null;
  /** The thread's latest entry under another name, as long as this is its last one. */
  before: LastEntry | undefined;
  /** The thread has made another request since. */
  hasGoneOn: boolean;
  /** Resolves when the thread has run. It is null once that is known, and undefined until an invalidation asks. */
  running: Promise<unknown> | null | undefined;
}

export class LastEntries {
  readonly #byThread = new Map<number, LastEntry>();
  /** When a change of this mount last had each directory's lock. */
  readonly #lockedAtMs = new Map<number, number>();
  readonly #isNeeded: boolean;
  #sweptAtMs = 0;

  /** `isNeeded`: the mount's entries can change. */
  constructor(isNeeded: boolean) {
    this.#isNeeded = isNeeded;
  }

  /** Records an entry that is about to be sent in a reply. */
  note(
    pid: number,
    directory: number,
    name: Name,
    ino: number,
    kind: LastEntry["kind"] = "other",
    listed: LastEntry["listed"] = null,
  ): void {
    if (!this.#isNeeded) return;
    const atMs = requestNowMs();
    if (atMs - this.#sweptAtMs > REMEMBERED_MS) {
      this.#sweptAtMs = atMs;
      for (const [thread, entry] of this.#byThread) if (atMs - entry.atMs > REMEMBERED_MS) this.#byThread.delete(thread);
      for (const [locked, lockedAtMs] of this.#lockedAtMs) if (atMs - lockedAtMs > REMEMBERED_MS) this.#lockedAtMs.delete(locked);
    }
    const before = this.beforeName(pid, directory, name);
    if (before !== undefined) before.before = undefined;
    this.#byThread.set(pid, { directory, name, ino, atMs, kind, listed, before, hasGoneOn: false, running: undefined });
  }

  /** Records a listing that is about to be sent with the attributes of these inodes. */
  noteListing(pid: number, directory: number, inos: readonly number[]): void {
    this.note(pid, directory, "", 0, "other", inos);
  }

  /** Records a reply that the name is absent. */
  noteAbsent(pid: number, directory: number, name: Name): void {
    const before = this.beforeName(pid, directory, name);
    if (before === undefined) this.forget(pid);
    else this.#byThread.set(pid, before);
  }

  /** The thread's latest entry under another name. The kernel repeats a lookup whose result differs from its dentry. */
  beforeName(pid: number, directory: number, name: Name): LastEntry | undefined {
    const last = this.#byThread.get(pid);
    if (last?.directory !== directory || last.name !== name) return last;
    return last.hasGoneOn ? undefined : last.before;
  }

  of(pid: number): LastEntry | undefined {
    return this.#byThread.get(pid);
  }

  /** Records that a change has the directory's lock. */
  noteLocked(directory: number): void {
    this.#lockedAtMs.set(directory, requestNowMs());
  }

  /** Whether a change has got the directory's lock after this time, which lies less than REMEMBERED_MS back. */
  wasLockedAfter(directory: number, atMs: number): boolean {
    return (this.#lockedAtMs.get(directory) ?? atMs) > atMs;
  }

  /** Whether the entry can be the source of a rename that is still running. A rename keeps the source's directory locked. */
  mayBeSource({ directory, atMs, hasGoneOn }: LastEntry): boolean {
    return !hasGoneOn && !this.wasLockedAfter(directory, atMs);
  }

  /** Records that the thread asks for attributes, which it does before a new path walk, and before a removal. */
  noteGetattr(pid: number): void {
    const entry = this.#byThread.get(pid);
    if (entry !== undefined) entry.hasGoneOn = true;
  }

  /** Drops the entry of a thread whose call is over. */
  forget(pid: number): void {
    this.#byThread.delete(pid);
  }

  /** Resolves when the kernel has cached the entries that it was sent for this directory. null: it has done so already. */
  cachingIn(directory: number): Promise<unknown> | null {
    return this.#caching((entry) => entry.directory === directory);
  }

  /** Resolves when the kernel has cached the entries that it was sent for this inode. null: it has done so already. */
  cachingOf(ino: number): Promise<unknown> | null {
    return this.#caching((entry) => entry.ino === ino || entry.listed?.includes(ino) === true);
  }

  #caching(matches: (entry: LastEntry) => boolean): Promise<unknown> | null {
    const nowMs = performance.now();
    const waits: Promise<unknown>[] = [];
    for (const [pid, entry] of this.#byThread) {
      const leftMs = entry.atMs + WAKE_UP_MS - nowMs;
      if (leftMs <= 0 || entry.hasGoneOn || entry.running === null || !matches(entry)) continue;
      entry.running ??= untilRun(pid, leftMs)?.then(() => (entry.running = null)) ?? null;
      if (entry.running !== null) waits.push(entry.running);
    }
    return waits.length === 0 ? null : Promise.all(waits);
  }
}
