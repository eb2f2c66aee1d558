/**
 * The directories whose dentries are being expired, and their bars.
 *
 * An expiry needs the directory's kernel lock. The lock's holder may wait for another mount, which may wait for this expiry. So a directory
 * whose expiry is blocked is barred. The kernel then has no attributes of it, and asks for them whenever a path walk checks the permission to
 * enter it (fuse_permission() in fs/fuse/dir.c). That request waits until the expiry is over. No new call can reach the dentries, so the
 * other mount may go on.
 *
 * An expiry is over when the kernel has taken its notifications, or when its dentries have timed out by themselves.
 */
import type { Name, Place } from "#client/fs/posix/vfs.ts";
import { countingExpiry } from "#common/metrics/expired-waits.ts";

/** In place of an inode number: the kernel has no dentry of the name that it would use without a lookup. */
export const GONE = -1;
/** In place of an inode number: the kernel may have a dentry that is outdated, or that an earlier process has given. */
export const UNKNOWN = -2;

/** Names with the inodes of their dentries. null: the dentry is negative. */
export type CachedNames = Map<Name, number | null>;

/** Keeps the bars for the next process, in case this one dies. The times are those of Date.now(), which both processes share. */
export interface BarNotes {
  readonly bars: readonly (readonly [directory: number, untilMs: number])[];
  /** Returns false if there is no space for the bar. */
  barred(directory: number, untilMs: number): boolean;
  unbarred(directory: number): void;
}

class RunningExpiry {
  readonly names: CachedNames = new Map();
  readonly ended = Promise.withResolvers<void>();
  /** Resolves when the expiry is over. */
  readonly over = this.ended.promise;
  readonly unreachable = Promise.withResolvers<void>();
  /** "inherited": an earlier process has barred the directory. Its names are unknown, so they can only time out. */
  bar: "none" | "raised" | "inherited" = "none";
  /** The number of notifications that the kernel has taken. */
  expiredCount = 0;
  /** The threads that have given way. They are known to hold no lock when they come back, so they can wait until the expiry is over. */
  readonly turnedAway = new Set<number>();
  /** The number of unfinished calls of `add`. */
  parts = 0;
  /** When the last dentry times out, by performance.now(). */
  untilMs = 0;
}

export type Expiry = Readonly<Omit<RunningExpiry, "ended" | "unreachable" | "parts">>;

export class NameExpiries {
  readonly #running = new Map<number, RunningExpiry>();
  /** For each inode, the number of its names that are being expired. */
  readonly #nameCounts = new Map<number, number>();
  readonly #endAttributes: (directory: number) => Promise<void>;
  #notes: BarNotes | null;

  constructor(endAttributes: (directory: number) => Promise<void>, notes: BarNotes | null) {
    this.#endAttributes = endAttributes;
    this.#notes = notes;
  }

  /** Raises the bars of a process that has died. No dentry lasts longer than `lifeMs`. */
  inherit(lifeMs: number): void {
    for (const [directory, untilMs] of this.#notes?.bars ?? []) {
      const leftMs = Math.min(untilMs - Date.now(), lifeMs);
      this.add(directory, new Map(), performance.now() + leftMs, new Promise(() => {}));
      this.#raise(directory, "inherited");
    }
  }

  of(directory: number): Expiry | undefined {
    return this.#running.size === 0 ? undefined : this.#running.get(directory);
  }

  /** Resolves when no expiry is left. A rename can carry a dentry out of one, which starts another. */
  async allOver(): Promise<void> {
    while (this.#running.size > 0) await Promise.all(this.#running.values().map(({ over }) => over));
  }

  /** Resolves when no new call can use the dentries that are being expired in this directory. */
  async unreachable(directory: number): Promise<void> {
    await this.#running.get(directory)?.unreachable.promise;
  }

  /** Whether a name of this inode, other than the given one, is being expired. */
  hasOtherName(ino: number, directory: number, name: Name): boolean {
    const count = this.#nameCounts.size === 0 ? undefined : this.#nameCounts.get(ino);
    return count !== undefined && count > Number(this.#running.get(directory)?.names.get(name) === ino);
  }

  /** The names of this inode that are being expired. It searches all names, so ask hasOtherName first. */
  *namesOf(ino: number): Generator<Place> {
    for (const [directory, { names }] of this.#running) for (const [name, cached] of names) if (cached === ino) yield { directory, name };
  }

  /** Adds dentries, which time out at `untilMs`, to the directory's expiry. `notified` resolves when the kernel has expired them. */
  add(directory: number, names: CachedNames, untilMs: number, notified: Promise<unknown>): void {
    const expiry = this.#running.getOrInsertComputed(directory, () => new RunningExpiry());
    for (const [name, ino] of names) this.#set(expiry, name, ino);
    expiry.parts++;
    expiry.untilMs = Math.max(expiry.untilMs, untilMs);
    if (expiry.bar !== "none") this.#note(directory, expiry);
    void countingExpiry("locked_names", notified, Math.max(0, untilMs - performance.now())).then(() => {
      if (--expiry.parts === 0) this.#end(directory, expiry);
    });
  }

  /** Records that the kernel has taken a name's notification. */
  expired(directory: number, name: Name): void {
    const expiry = this.#running.get(directory);
    if (expiry === undefined) return;
    expiry.expiredCount++;
    // Another part may be for a dentry that a rename has moved here since.
    if (expiry.parts === 1) this.retarget(directory, name, GONE);
  }

  /** Corrects the inode of a name, if that is being expired. */
  retarget(directory: number, name: Name, ino: number | null): void {
    const expiry = this.#running.size === 0 ? undefined : this.#running.get(directory);
    if (expiry?.names.has(name) === true) this.#set(expiry, name, ino);
  }

  #set({ names }: RunningExpiry, name: Name, ino: number | null): void {
    this.#count(names.get(name) ?? null, -1);
    this.#count(ino, 1);
    names.set(name, ino);
  }

  /** Bars a directory, if it has an expiry. */
  bar(directory: number): void {
    this.#raise(directory, "raised");
  }

  #raise(directory: number, bar: Expiry["bar"]): void {
    const expiry = this.#running.get(directory);
    // A bar that would not survive a crash releases nobody.
    if (expiry?.bar !== "none" || !this.#note(directory, expiry)) return;
    expiry.bar = bar;
    void this.#endAttributes(directory).then(expiry.unreachable.resolve);
  }

  #note(directory: number, { untilMs }: RunningExpiry): boolean {
    return this.#notes?.barred(directory, Date.now() + untilMs - performance.now()) ?? true;
  }

  #end(directory: number, expiry: RunningExpiry): void {
    this.#running.delete(directory);
    for (const ino of expiry.names.values()) this.#count(ino, -1);
    if (expiry.bar !== "none") this.#notes?.unbarred(directory);
    expiry.unreachable.resolve();
    expiry.ended.resolve();
  }

  #count(ino: number | null, change: number): void {
    if (ino === null || ino < 0) return;
    const count = (this.#nameCounts.get(ino) ?? 0) + change;
    if (count === 0) this.#nameCounts.delete(ino);
    else this.#nameCounts.set(ino, count);
  }

  /** The mount's memory may be unmapped after this, and the notes belong to the next process. */
  close(): void {
    this.#notes = null;
  }
}
