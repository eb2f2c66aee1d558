/** The part of a cached regular file that src/client/fuse needs to keep the kernel's size of it right. */
import type { ByteSpan, SizeBounds } from "./size-bounds.ts";
import type { Attr, Vfs } from "./vfs.ts";

/** The attributes against which the kernel checks permissions. */
export type Access = Pick<Attr, "mode" | "uid" | "gid">;

export function isSameAccess(one: Access, other: Access): boolean {
  return one.mode === other.mode && one.uid === other.uid && one.gid === other.gid;
}

export interface KernelView {
  /** The cached attributes, for any reply. */
  readonly shown: Attr;
  readonly openers: OpenersView;
  readonly pages: PagesView;
  readonly attributes: AttributesView;
}

export interface OpenersView {
  /** The number of handles, and of pins that count as one. */
  readonly count: number;
  /** Whether the kernel may have changes that it has not written back yet. */
  readonly mayDirtyPages: boolean;
  /** Whether a descriptor that writes through the page cache may be open. */
  readonly hasCachedWriters: boolean;
  /** Whether writes bypass the page cache while another descriptor reads through it. */
  readonly hasUncachedWriter: boolean;
  noteCachedWriter(): void;
  noteUncachedWriter(): void;
}

export interface PagesView {
  /** Whether a READ may have filled or locked pages of the file. */
  readonly wasRead: boolean;
  /** Whether the kernel may have cached pages since a descriptor with O_RDWR was opened. Only POSIX order tracks that. */
  readonly mayBeMapped: boolean;
  noteRead(): void;
  /** Records that the kernel may zero these cached bytes, so that their writeback does not count as an application's change. */
  noteZeroedByKernel(span: ByteSpan): void;
}

export interface AttributesView {
  /** The bounds on the kernel's size. null: the kernel has the file's size, because every change of it was a write of this mount. */
  readonly bounds: SizeBounds | null;
  /** Whether the kernel may have missed a change of the file. */
  readonly hasChangedElsewhere: boolean;
  /** Whether another mount has changed the mode or owner since this one cached the file. */
  readonly hasForeignAccess: boolean;
  /** The latest mode and owner, while the kernel may still have earlier ones. null: it has taken them. */
  readonly unconfirmedAccess: Access | null;
  /** Records the file's latest mode and owner. */
  noteAccess(access: Access): void;
  /** Records that the kernel has this mode and owner. */
  confirmAccess(access: Access): void;
  /** Returns `bounds`, and creates them if needed. */
  trackSize(): SizeBounds;
}

/** A filesystem whose files other mounts can resize has these calls. */
export interface SharedVfs extends Vfs {
  /** The kernel's state of an inode, or null if that is not a cached regular file. */
  kernelView?(ino: number): KernelView | null;
  /**
   * Resolves when the cached size is exact. Until the event loop's next turn, no other mount can then finish an extension of the file
   * without an invalidation here.
   */
  leaseEnd?(ino: number): Promise<void>;
}
