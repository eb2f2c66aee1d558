/**
 * Decides what a mount fetches before an application asks for it. This is the entry to src/client/fs/prefetch. It subscribes to reads and to the
 * use of directories. Neither knows it, so without it a mount is slower and just as correct. Its failures are left to the later reads.
 *
 *   an application                     the mount fetches                              in
 *   reads adjacent parts of a file     the next blocks, in a window that grows        streams.ts
 *   reads records at equal distances   the blocks of the next records                 strides.ts
 *   reads a directory's small files    the records of the others, then their chunks   siblings.ts, sibling-chunks.ts
 *   walks a tree                       the next listings, and their small files       directories.ts, directory-walk.ts
 *   goes through a large directory     the next entries and their inodes              large-directories.ts
 *
 * budget.ts shares L1 among them, and stops prefetching whose data is not used. limits.ts has every number.
 */
import type { DirectoryUse } from "../inodes/directory-cache.ts";
import type { Inode } from "../inodes/inode.ts";
import type { DirectoryListener, NamespaceCache } from "../inodes/namespace.ts";
import type { AccessPattern, ClassifiedRead } from "../read/access-pattern.ts";
import type { BlockFetcher } from "../read/fetch.ts";
import { FileReader, type ReadListener } from "../read/reader.ts";
import { SmallFiles } from "../read/small-files.ts";
import { PrefetchBudget } from "./budget.ts";
import { DirectoryPrefetch } from "./directories.ts";
import { LargeDirectoryPrefetch } from "./large-directories.ts";
import { SiblingPrefetch } from "./siblings.ts";
import { StreamPrefetch } from "./streams.ts";
import { StridePrefetch } from "./strides.ts";

/** A mount's reader, and the prefetcher that subscribes to it. */
export function prefetchingReader(fetcher: BlockFetcher): { reader: FileReader; prefetcher: Prefetcher } {
  const smallFiles = new SmallFiles(fetcher);
  const prefetcher = new Prefetcher(fetcher, smallFiles);
  return { reader: new FileReader(fetcher, smallFiles, prefetcher), prefetcher };
}

export class Prefetcher implements ReadListener, DirectoryListener {
  readonly largeDirectories = new LargeDirectoryPrefetch();
  readonly #streams: StreamPrefetch;
  readonly #strides: StridePrefetch;
  readonly #siblings: SiblingPrefetch;
  readonly #directories: DirectoryPrefetch;

  constructor(fetcher: BlockFetcher, smallFiles: SmallFiles) {
    const budget = new PrefetchBudget(fetcher.arena, smallFiles.records);
    this.#streams = new StreamPrefetch(fetcher, budget);
    this.#strides = new StridePrefetch(fetcher, budget);
    this.#siblings = new SiblingPrefetch(fetcher, smallFiles, budget);
    this.#directories = new DirectoryPrefetch(this.#siblings);
  }

  /** A file is opened for reading. The kernel may then serve the reads from its page cache, so only this shows the order of a walk. */
  onOpen(inode: Inode): void {
    this.#directories.onOpen(inode);
  }

  onRead(namespace: NamespaceCache, inode: Inode, pattern: AccessPattern, { access, forecast }: ClassifiedRead): void {
    if (access === "directoryPass") this.#siblings.onRead(inode);
    if (access === "stride") this.#strides.advance(inode, pattern);
    else this.#strides.end(pattern);
    if (forecast === null) return;
    if (forecast.run.end - forecast.run.start === inode.size) this.#siblings.onReadWhole(inode);
    this.#streams.advance(namespace, inode, forecast, pattern.isDirect);
  }

  onRecordMiss(namespace: NamespaceCache, inode: Inode): void {
    this.#siblings.onRecordMiss(namespace, inode);
  }

  onDirectoryUsed(namespace: NamespaceCache, dir: Inode, use: DirectoryUse, wasPrefetched: boolean): void {
    this.#directories.onUsed(namespace, dir, use, wasPrefetched);
  }
}
