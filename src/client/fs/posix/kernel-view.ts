/** The part of a cached regular file that src/client/fuse needs to keep the kernel's size of it right. */
import type { ByteSpan, SizeBounds } from "./size-bounds.ts";
import type { Attr, Vfs } from "./vfs.ts";

export interface KernelView {
  /** The cached attributes, for any reply. */
  readonly shown: Attr;
  readonly openCount: number;
  /** null: the kernel has the file's size, because every change of it was a write of this mount. */
  readonly bounds: SizeBounds | null;
  /** The mode and owner that the kernel was last given for its checks of permissions. They are tracked together with the size. */
  access: Pick<Attr, "mode" | "uid" | "gid"> | null;
  /** The kernel may have missed a change of the file. */
  readonly hasChangedElsewhere: boolean;
  /** A READ may have filled or locked pages of the file. */
  wasRead: boolean;
  /** A descriptor that writes through the page cache may be open. */
  hasCachedWriters: boolean;
  /** The kernel may have changes that it has not written back yet. */
  readonly mayHaveDirtyPages: boolean;
  /** Returns `bounds`, and creates them if needed. */
  trackSize(): SizeBounds;
  /** Records that the kernel may zero these cached bytes, so that their writeback does not count as an application's change. */
  noteZeroedByKernel(span: ByteSpan): void;
}

/** A filesystem whose files other mounts can resize has these calls. */
export interface SharedVfs extends Vfs {
  /** null: it is not a cached regular file. */
  kernelView?(ino: number): KernelView | null;
  /**
   * Resolves when the cached size is exact. Until the event loop's next turn, no other mount can then finish an extension of the file
   * without an invalidation here.
   */
  leaseEnd?(ino: number): Promise<void>;
}
