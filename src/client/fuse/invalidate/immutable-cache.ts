/**
 * The kernel's caches of an immutable mount. They never expire, and hold far more than the filesystem's own cache, so a wipe needs a record
 * of its own. Dropping the root's dentries frees every unused inode with its pages. Inodes in use are unknown here, because the kernel
 * sends no OPEN, so the wipe then invalidates every number that the kernel may have.
 */
import { type KernelCache, type Name, NO_HANDLE, RESERVED_NAME, type Vfs } from "#client/fs/posix/vfs.ts";
import { KnownInodes } from "../wire/known-inodes.ts";

/** About 34 years, which the kernel can add to its clock without overflow. */
export const FOREVER_SEC = 2 ** 30;
/** Notifications queued at a time. Bounds the memory of a wipe. */
const BATCH_NOTIFICATIONS = 1_024;

export class ImmutableCache {
  readonly inodes: KnownInodes;
  /** Resolves when no other thread can still reply with data from before the wipe. */
  beforeWipe = async (): Promise<void> => {};
  readonly #vfs: Vfs;
  #rootNames = new Set<Name>();

  /** `memory`: for KnownInodes, if they must outlive the process. */
  constructor(vfs: Vfs, memory?: Uint8Array) {
    this.#vfs = vfs;
    this.inodes = new KnownInodes(memory);
  }

  /** Records a positive dentry that is about to be sent in a reply. */
  given(directory: number, name: Name): void {
    if (directory === this.#vfs.rootIno) this.#rootNames.add(name);
  }

  /** The mount's previous process may have sent any name of the root. */
  async inheritNames(): Promise<void> {
    this.#rootNames.add(RESERVED_NAME);
    await this.#vfs.readdir(this.#vfs.rootIno, NO_HANDLE, 0, false, (name) => {
      if (name !== "." && name !== "..") this.#rootNames.add(name);
      return true;
    });
  }

  /** Resolves when the kernel has dropped all names, attributes and pages. */
  async wipe(kernel: Pick<KernelCache, "invalidateEntry">, invalidate: (ino: number) => Promise<void>): Promise<void> {
    await this.beforeWipe();
    const { rootIno } = this.#vfs;
    const names = this.#rootNames;
    this.#rootNames = new Set();
    await inBatches(names, (name) => kernel.invalidateEntry(rootIno, name));
    this.inodes.add(rootIno);
    await inBatches(this.inodes, invalidate);
  }
}

async function inBatches<T>(items: Iterable<T>, notify: (item: T) => Promise<void>): Promise<void> {
  const batch: Promise<void>[] = [];
  for (const item of items) if (batch.push(notify(item)) === BATCH_NOTIFICATIONS) await Promise.all(batch.splice(0));
  await Promise.all(batch);
}
