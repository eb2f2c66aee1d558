/**
 * Invalidates the kernel's caches after another mount's change. Writing a notification can block on a page or directory lock that only one
 * of our replies releases, so Workers do the writes (notifier-thread.ts), never the main thread.
 *
 * Dentries have their own Worker. They wait for the directory's lock, whose holder may wait for another mount, which may wait for us to
 * invalidate an inode.
 */

import { addOffset, FILE_MAX_BYTES } from "#client/fs/posix/offsets.ts";
import type { Attr, KernelCache, Lowering, Name, Offset } from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { Logger } from "#common/log.ts";
import { type NodeIdTable, swapRoot } from "../wire/node-ids.ts";
import type { RequestReader } from "../wire/requests.ts";
import { KernelNames } from "./dentry-tracker.ts";
import type { ImmutableCache } from "./immutable-cache.ts";
import { InodeNotifier } from "./inode-notifier.ts";
import type { PageSpan } from "./locked-pages.ts";
import type { LoweredSizes } from "./lowered-sizes.ts";
import { putInvalidateEntry } from "./notifications.ts";
import { NotifierThread } from "./notifier-thread.ts";
import { PageCache } from "./page-cache.ts";
import { RefilledPages } from "./refilled-pages.ts";

export interface NotifierParts {
  /** The FUSE device, open until close() has resolved. */
  readonly fd: number;
  /** The kernel's node ids. */
  readonly nodeIds: NodeIdTable;
  readonly request: RequestReader;
  readonly sizes: LoweredSizes;
  readonly immutable: ImmutableCache | null;
  /** The longest time that the kernel caches a dentry. */
  readonly namesKeptMs: number;
  /** The attribute timeout is so long that it must end with the lease. */
  readonly leasesAttributes: boolean;
}

/** Promises resolve when the kernel has invalidated, or on timeout. They never reject. */
export class Notifier implements KernelCache {
  /** The trackers of the kernel's caches. */
  readonly names: KernelNames;
  readonly pages: PageCache;
  readonly sizes: LoweredSizes;
  readonly refills = new RefilledPages();
  readonly #fd: number;
  readonly #forInodes: InodeNotifier;
  /** Started on first use: a mount without concurrent writers never needs it. */
  #forNames: NotifierThread | null = null;
  readonly #nodeIds: NodeIdTable;
  readonly #log: Logger;
  readonly #request: RequestReader;
  readonly #immutable: ImmutableCache | null;
  readonly #leasesAttributes: boolean;
  #closed = false;

  constructor({ fd, nodeIds, request, sizes, immutable, namesKeptMs, leasesAttributes }: NotifierParts, log: Logger) {
    this.#leasesAttributes = leasesAttributes;
    this.#immutable = immutable;
    this.#nodeIds = nodeIds;
    this.#request = request;
    this.sizes = sizes;
    this.pages = new PageCache((ino, from) => this.#invalidate(ino, nodeIds.generation(ino), from));
    // Expire only. Dropping a dentry detaches mounts on it, and shows its open or running file as "(deleted)" in /proc.
    this.names = new KernelNames(namesKeptMs, (directory, name) => this.#invalidateName(directory, name, true), immutable);
    this.#log = log;
    this.#fd = fd;
    this.#forInodes = new InodeNotifier(fd, nodeIds, log);
  }

  /** Invalidates the current node id. Caches of older generations are never used. */
  invalidateInode(ino: number): Promise<void> {
    return this.invalidateNodeId(ino, this.#nodeIds.generation(ino));
  }

  /** The pages that are being invalidated at this moment. */
  get currentSpan(): PageSpan | null {
    return this.#forInodes.currentSpan;
  }

  invalidateNodeId(ino: number, generation: number): Promise<void> {
    return this.pages.invalidating(ino, this.#invalidate(ino, generation, 0));
  }

  invalidateRange(ino: number, start: Offset, end: Offset): Promise<void> {
    return this.pages.invalidating(ino, this.#invalidate(ino, this.#nodeIds.generation(ino), start, end));
  }

  invalidateAttributes(ino: number): Promise<void> {
    return this.#forInodes.attributes(ino, this.#nodeIds.generation(ino));
  }

  #invalidate(ino: number, generation: number, start: Offset, end: Offset = FILE_MAX_BYTES): Promise<void> {
    this.refills.mayDrop(ino);
    return this.#forInodes.pages({ ino, start: BigInt(start), end: BigInt(end) }, generation);
  }

  whileReadWaits<T>(ino: number, offset: Offset, bytes: number, waiting: Promise<T>): Promise<T> {
    const endWait = this.#forInodes.requestWaits("read", ino, offset, bytes);
    return waiting.finally(() => {
      endWait();
      // It fills its pages only now.
      this.pages.forget(ino);
    });
  }

  /** The same for a write through the page cache, until its reply. */
  whileWriteWaits(ino: number, offset: Offset, bytes: number, writing: Promise<number>): Promise<number> {
    const endWait = this.#forInodes.requestWaits("write", ino, offset, bytes);
    return writing.finally(() => {
      for (const { start, end } of endWait()) void this.invalidateRange(ino, start, end);
    });
  }

  /** Applies refilled-pages.ts to a write(2) through the page cache. */
  unlessRefilled(ino: number, offset: Offset, bytes: number, writing: MaybePromise<number>): MaybePromise<number> {
    const isRefilled = (): boolean => {
      const mayBeOld = this.refills.written(ino, offset, bytes);
      if (this.pages.mayBeStale(ino)) this.refills.mayDrop(ino);
      return mayBeOld;
    };
    const repair = async (): Promise<void> => {
      await this.invalidateRange(ino, offset, addOffset(offset, bytes));
      // This invalidation is over before the next write begins.
      isRefilled();
    };
    if (typeof writing === "number") return isRefilled() ? repair().then(() => writing) : writing;
    this.refills.writeWaits(ino);
    return writing.finally(() => (isRefilled() ? repair() : undefined));
  }

  async raiseSize(attr: Attr): Promise<void> {
    await this.pages.beforeSize(attr);
    if (attr.size > 0) await this.#forInodes.size(attr.ino, this.#nodeIds.generation(attr.ino), BigInt(attr.size));
  }

  beforeSize(attr: Attr): Promise<void> | null {
    return this.pages.beforeSize(attr);
  }

  raiseSizeFrom({ ino, size }: Attr, start: Offset): Promise<boolean> {
    if (start >= size) return Promise.resolve(false);
    this.refills.mayDrop(ino);
    const raising = this.#forInodes.sizeAfterPages({ ino, start: BigInt(start), end: BigInt(size) }, this.#nodeIds.generation(ino));
    void this.pages.invalidating(
      ino,
      raising.then(() => undefined),
    );
    return raising;
  }

  lowerSize(current: () => Attr): Promise<Lowering> {
    return this.sizes.lower(current);
  }

  endLeasedAttributes(ino: number): void {
    if (this.#leasesAttributes) void this.invalidateAttributes(ino);
  }

  async wipeImmutable(): Promise<void> {
    await this.#immutable?.wipe(this, (ino) => this.#invalidate(ino, 0, 0));
  }

  forgetRequests(): void {
    this.#request.forget();
  }

  invalidateEntry(parent: number, name: Name): Promise<void> {
    return this.#invalidateName(parent, name, false);
  }

  async #invalidateName(directory: number, name: Name, expiresOnly: boolean): Promise<void> {
    if (this.#closed) return;
    this.#forNames ??= new NotifierThread(this.#fd, this.#log);
    await this.#forNames.enqueue(`${expiresOnly} ${directory} ${name}`, (view, at) =>
      putInvalidateEntry(view, at, swapRoot(directory, this.#nodeIds.rootIno), name, expiresOnly),
    );
  }

  endNames(directory: number): Promise<void> {
    return this.names.end(directory);
  }

  endAllNames(): void {
    for (const directory of this.names.directories) void this.names.end(directory);
  }

  yieldTo(inos: readonly number[], mayFail: boolean): boolean {
    return this.names.yieldTo(inos, mayFail);
  }

  /**
   * Calls umount2(2) off the main thread, because the kernel may write dirty pages back to us first. Resolves to false on failure, and
   * stays pending while the kernel blocks.
   */
  unmount(mountpoint: string, flags: number): Promise<boolean> {
    return this.#forInodes.unmount(mountpoint, flags);
  }

  /** Waits a bounded time for the current writes. Queued notifications resolve unsent. */
  async close(): Promise<void> {
    this.#closed = true;
    await Promise.all([this.#forInodes.close(), this.#forNames?.close()]);
  }
}
