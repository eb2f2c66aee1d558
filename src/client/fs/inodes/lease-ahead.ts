/**
 * Requests exclusive leases ahead of an application that changes existing files one by one (rm -r, chmod -R, mv *). A mount gets them
 * automatically only for inodes that it creates, so each such change would otherwise cost a round trip.
 */
import type { Inode } from "./inode.ts";

/** Changes this close together count as a walk. A single change takes no extra leases, which other mounts would have to recall. */
const WALK_GAP_MS = 500;
/** Entries considered for one change: 1 ms of the node's time. */
const ENTRIES_AT_ONCE = 1_024;

/** Implemented by NamespaceCache. */
export interface KnownInodes {
  peek(number: number): Inode | undefined;
  isCurrent(inode: Inode): boolean;
  isStaged(inode: Inode): boolean;
}

export class LeaseAhead {
  readonly #namespace: KnownInodes;
  #lastChangeMs = Number.NEGATIVE_INFINITY;

  constructor(namespace: KnownInodes) {
    this.#namespace = namespace;
  }

  /** Returns siblings of the changed inodes, each once while the directory stays cached. */
  after(changed: readonly number[]): number[] {
    const namespace = this.#namespace;
    const inodes = changed.flatMap((number) => namespace.peek(number) ?? []);
    // If a change touches a file, any directory in it is only the parent.
    const directory = inodes.find(({ isDirectory }) => !isDirectory)?.foundIn?.cachedDirectory;
    if (directory == null) return [];
    const beforeMs = this.#lastChangeMs;
    this.#lastChangeMs = performance.now();
    if (this.#lastChangeMs - beforeMs > WALK_GAP_MS) return [];
    return directory.nextToLease(ENTRIES_AT_ONCE).filter((number) => {
      const inode = namespace.peek(number);
      // A staged inode's cached state comes from its snapshot, so no buffered change may build on it.
      return inode !== undefined && !inode.isPinned && namespace.isCurrent(inode) && !namespace.isStaged(inode);
    });
  }
}
