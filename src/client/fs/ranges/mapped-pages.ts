/**
 * Keeps shared mappings coherent between mounts. A store sends no request, and its writeback can take no range, because recalls wait for it.
 *
 *     A page that a mapping could change is cached only under its writable range. A recall writes it back and drops it first.
 *
 *   a READ that fills such pages   gets the writable range. It holds no permit, so it never keeps one range while it waits for another.
 *   the end of an exclusive lease  claims the pages, like buffered writes. So does the declaration on a new connection.
 *   pages without a range          are dropped once the node can be told. Their stores are merged (../write/page-merge.ts).
 *   the mount's next process       does not know the pages. It claims each whole file, until it has dropped them.
 *
 * A read(2) must not pay for this, so it bypasses the page cache where it would: see OpenedFile.separatesReads.
 */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { discard } from "#common/discard.ts";
import { type ByteRange, RANGE_END, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import { pageBytes } from "#ffi/libc/libc.ts";
import type { ExposedPages } from "../inodes/exposed-pages.ts";
import type { Inode } from "../inodes/inode.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";
import { FILE_MAX_BYTES } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import type { Flusher, PageClaim, RangeSession } from "./range-session.ts";
import type { RangeTable } from "./range-table.ts";
import { exposedPagesOf } from "./shared-file.ts";

/** The time slice of a thread whose page has arrived. Without it, contending mounts could each lose the page before any has used it. */
const FAULT_SLICE_MS = 2;

/** The pages that hold a byte of the range. */
export function pagesAround({ start, end }: ByteRange): ByteRange {
  const page = pageBytes();
  return { start: start - (start % page), end: Math.min(RANGE_END, Math.ceil(end / page) * page) };
}

/** The pages that lie within the range, or null if none does. The kernel caches only these for a write(2). */
export function pagesWithin({ start, end }: ByteRange): ByteRange | null {
  const page = pageBytes();
  const pages = { start: Math.ceil(start / page) * page, end: end - (end % page) };
  return pages.start < pages.end ? pages : null;
}

/** Lets the threads that have faulted pages in use them, before a recall takes those. */
export async function awaitFaults(exposed: ExposedPages): Promise<void> {
  await exposed.filled();
  const leftMs = exposed.filledMs + FAULT_SLICE_MS - performance.now();
  if (leftMs > 0) await Bun.sleep(leftMs);
}

/** Resolves when the mount has buffered all earlier stores in the range. The next access to its pages sends a READ. */
export async function dropExposed({ kernel }: NamespaceCache, inode: Inode, range: ByteRange): Promise<void> {
  const exposed = exposedPagesOf(inode);
  if (exposed === null || !exposed.overlaps(range)) return;
  const pages = pagesAround(range);
  await exposed.drop(pages, async () => await kernel?.writeBackRange?.(inode.ino, pages.start, endOffsetOf(pages)));
}

export function endOffsetOf({ end }: ByteRange): Offset {
  return end === RANGE_END ? FILE_MAX_BYTES : end;
}

interface MappedPagesTools {
  readonly namespace: NamespaceCache;
  readonly session: RangeSession;
  readonly writer: Flusher;
  readonly table: RangeTable;
}

/** The mapped pages of one namespace's files. */
export class MappedPages {
  /** False with shared_mmap=none. */
  readonly areAllowed: boolean;
  readonly #tools: MappedPagesTools;
  /** For each file of the previous process, a promise that resolves when its pages are dropped, and their stores are flushed. */
  readonly #inherited = new Map<number, Promise<void>>();
  /** The files with pages outside the mount's ranges, until the drop of those begins. */
  readonly #unranged = new Set<Inode>();
  readonly #attached = Promise.withResolvers<void>();

  constructor(tools: MappedPagesTools, areAllowed: boolean) {
    this.#tools = tools;
    this.areAllowed = areAllowed;
  }

  /** Whether a mapping could change the file's cached pages, and another mount could notice that. */
  mayChange(inode: Inode): boolean {
    return inode.isMappable && this.areAllowed && !inode.isGone;
  }

  /** Records that the kernel caches these whole pages. */
  expose(inode: Inode, pages: ByteRange): void {
    if (!this.mayChange(inode)) return;
    const exposed = inode.inKernel.pages.trackExposed();
    exposed.add(pages);
    if (this.#tools.table.holds(inode, pages, true)) return;
    this.#markUnranged(inode, exposed);
  }

  #markUnranged(inode: Inode, exposed: ExposedPages): void {
    exposed.lacksRanges = true;
    this.#unranged.add(inode);
    this.dropUnranged();
  }

  /** Starts to drop the pages of files that have some without a range, unless no node is reachable. Call it regularly. */
  dropUnranged(): void {
    const { namespace } = this.#tools;
    if (!namespace.isConnected || namespace.isInOutage) return;
    for (const inode of this.#unranged) void this.#dropAll(inode);
    this.#unranged.clear();
  }

  /** Whether no other mount can have cached the bytes of this writeback. */
  hasRange(inode: Inode, range: ByteRange): boolean {
    const { session, namespace } = this.#tools;
    return session.isDeclared && namespace.leasesHold() && exposedPagesOf(inode)?.vouchesFor(range) === true;
  }

  // ---- claims ----

  claimsOf(inodes: Iterable<Inode>): PageClaim[] {
    const claims: PageClaim[] = [];
    for (const inode of inodes) {
      const exposed = exposedPagesOf(inode);
      if (exposed === null || inode.isGone) continue;
      this.#tools.table.fileOf(inode).claimed();
      const onResponse = (isLost: boolean): void => {
        if (isLost || exposed.lacksRanges) this.#markUnranged(inode, exposed);
      };
      claims.push({ ns: this.#tools.namespace.shard.name, ino: inode.number, ranges: exposed.ranges, onResponse });
    }
    return claims;
  }

  allClaims(): PageClaim[] {
    return [...this.claimsOf(this.#tools.namespace.inodes), ...this.#inheritedClaims([...this.#inherited.keys()])];
  }

  #inheritedClaims(numbers: readonly number[]): PageClaim[] {
    return numbers.map((ino) => ({ ns: this.#tools.namespace.shard.name, ino, ranges: [WHOLE_FILE] }));
  }

  /** Drops a file's mapped pages, and flushes their stores. */
  async #dropAll(inode: Inode): Promise<void> {
    const exposed = exposedPagesOf(inode);
    await dropExposed(this.#tools.namespace, inode, WHOLE_FILE);
    if (exposed !== null && !this.#unranged.has(inode)) exposed.lacksRanges = false;
    await this.#flush(inode);
  }

  /** A failed flush is repeated in the background, and reported to fsync. */
  async #flush(inode: Inode): Promise<void> {
    if (inode.needsFlush) await this.#tools.writer.flush(this.#tools.namespace, inode, false).catch(discard);
  }

  /** Drops all mapped pages, and returns the ranges that are then unused. That frees space at a node that is at its limit. */
  async returnAllRanges(): Promise<void> {
    const { table } = this.#tools;
    for (const file of [...table.files.values()]) {
      await this.#dropAll(file.inode);
      await table.releaseIfPossible(file);
    }
  }

  // ---- the previous process ----

  /** See WriteOrder. Before the first declaration it needs no request. */
  inherit(numbers: readonly number[]): MaybePromise<void> {
    const { session, namespace } = this.#tools;
    const added = [...new Set(numbers)].filter((number) => this.areAllowed && !this.#inherited.has(number));
    for (const number of added) this.#inherited.set(number, this.#dropInherited(number));
    if (added.length === 0 || !session.isStarted) return;
    return namespace.unlessOutage(async () => {
      await session.declared();
      await session.claim("add", [], this.#inheritedClaims(added));
    });
  }

  attached(): void {
    this.#attached.resolve();
  }

  /** Resolves when the previous process's pages of the file are dropped. undefined: there are none. */
  droppingInherited(number: number): Promise<void> | undefined {
    return this.#inherited.get(number);
  }

  async #dropInherited(number: number): Promise<void> {
    const { namespace, table } = this.#tools;
    await this.#attached.promise;
    await namespace.kernel?.writeBackRange?.(namespace.mountIno(number), 0, FILE_MAX_BYTES);
    const inode = namespace.peek(number);
    if (inode !== undefined) {
      table.fileOf(inode).claimed();
      await this.#flush(inode);
    }
    this.#inherited.delete(number);
  }
}
