/**
 * Requests exclusive leases ahead of an application that changes existing files one by one (rm -r, chmod -R, mv *). A mount gets them
 * automatically only for inodes that it creates, so each such change would otherwise cost a round trip.
 */
import { pushAll } from "#common/arrays.ts";
import { QueueMap } from "#common/queue-map.ts";
import type { Inode } from "./inode.ts";

/** Changes this close together count as a walk. A single change takes no extra leases, which other mounts would have to recall. */
const WALK_GAP_MS = 500;
/** Entries considered for one change: 1 ms of the node's time. */
const ENTRIES_AT_ONCE = 1_024;
/** A walk changes each file once. A file that changes again within this time is being rewritten, like a job's status file. */
const REPEAT_MS = 60_000;
/** The changed names that are remembered, at about 150 bytes each. Only changes that cost a round trip count. */
const CHANGED_NAMES_MAX = 16_384;

/** Implemented by NamespaceCache. */
export interface KnownInodes {
  readonly directories: { readonly prefetched: readonly number[] };
  peek(number: number): Inode | undefined;
  isCurrent(inode: Inode): boolean;
  isStaged(inode: Inode): boolean;
}

export class LeaseAhead {
  readonly #namespace: KnownInodes;
  #lastChangeMs = Number.NEGATIVE_INFINITY;
  /** performance.now() of each name's last change, the oldest first. A status file that is replaced by a rename keeps only its name. */
  readonly #changedAtMs = new QueueMap<string, number>();
  /** The inodes of the walk's last request, and how many of them have been changed without their lease all the same. */
  #asked = new Set<number>();
  #refusedCount = 0;

  constructor(namespace: KnownInodes) {
    this.#namespace = namespace;
  }

  /** Returns siblings of the changed inodes, each once while the directory stays cached. In a tree walk, the next directories follow. */
  after(changed: readonly number[]): number[] {
    const namespace = this.#namespace;
    const inodes = changed.flatMap((number) => namespace.peek(number) ?? []);
    // If a change touches a file, any directory in it is only the parent.
    const file = inodes.find(({ isDirectory }) => !isDirectory);
    const dir = file?.foundIn;
    if (file === undefined || dir?.cachedDirectory == null) return [];
    // A job that keeps rewriting its status files must not take the other files from the mount that reads them.
    if (this.#noteChange(`${dir.number}/${file.name}`) === "repeated") return [];
    const beforeMs = this.#lastChangeMs;
    this.#lastChangeMs = performance.now();
    if (this.#lastChangeMs - beforeMs > WALK_GAP_MS) {
      // A walk that has only paused, as on a busy machine, soon repeats its last request.
      this.#refusedCount = 0;
      return [];
    }
    // The node reclaims another mount's leases for a long walk, so a refused request is repeated, at doubling distances.
    if (this.#asked.has(file.number)) return Number.isInteger(Math.log2(++this.#refusedCount)) ? this.#leasable(this.#asked) : [];
    const numbers = dir.cachedDirectory.nextToLease(ENTRIES_AT_ONCE);
    // A walk that changes another tree, as cp -r does, must not take the leases of the tree that it reads.
    if (namespace.directories.prefetched.includes(dir.number)) this.#addUpcoming(numbers);
    this.#asked = new Set(numbers);
    this.#refusedCount = 0;
    return this.#leasable(this.#asked);
  }

  #noteChange(name: string): "first" | "repeated" {
    const nowMs = performance.now();
    const beforeMs = this.#changedAtMs.get(name) ?? Number.NEGATIVE_INFINITY;
    this.#changedAtMs.delete(name);
    this.#changedAtMs.set(name, nowMs).trimTo(CHANGED_NAMES_MAX);
    return nowMs - beforeMs < REPEAT_MS ? "repeated" : "first";
  }

  #leasable(numbers: ReadonlySet<number>): number[] {
    const namespace = this.#namespace;
    return [...numbers].filter((number) => {
      const inode = namespace.peek(number);
      // A staged inode's cached state comes from its snapshot, so no buffered change may build on it.
      return inode !== undefined && !inode.isPinned && namespace.isCurrent(inode) && !namespace.isStaged(inode);
    });
  }

  /** Adds the directories that were listed ahead of the walk, with their entries. */
  #addUpcoming(numbers: number[]): void {
    for (const number of this.#namespace.directories.prefetched) {
      const directory = this.#namespace.peek(number)?.cachedDirectory;
      if (directory?.isPrefetched !== true || !directory.isComplete || numbers.length + directory.presentCount >= ENTRIES_AT_ONCE) continue;
      pushAll(numbers, [number, ...directory.nextToLease(directory.presentCount)]);
    }
  }
}
