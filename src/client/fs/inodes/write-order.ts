/** The leases on byte ranges (../ranges), as the inode cache and the paths of reads and writes use them. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { ByteRange } from "#common/protocol/model/byte-ranges.ts";
import type { Caller, Offset } from "../posix/vfs.ts";
import type { WriteBase } from "../records/write-base.ts";
import type { Inode } from "./inode.ts";

export interface WriteOrder {
  /** The mount uses ranges, and the node that was connected last has them. */
  readonly isOn: boolean;
  /** A logical time, for `created` and `fetched`. */
  readonly now: number;

  /** This mount has created the file, with a request that began at `askedAt`. */
  created(inode: Inode, askedAt: number): void;
  fetched(inode: Inode, askedAt: number): void;
  /** The node has recalled these inodes after another mount's change. */
  changed(numbers: readonly number[]): void;
  /** Their exclusive leases end. Resolves when the node knows where they have buffered writes. */
  share(numbers: readonly number[]): Promise<void>;
  /** The file's last handle is gone. */
  closed(inode: Inode): void;
  /** The cached inode lacks no change other than flushes outside this mount's ranges. */
  isUsable(inode: Inode): boolean;

  /** For a file that is Inode.isShared. Resolves when the cached inode has all earlier writes that this read must see. */
  beforeRead(inode: Inode, caller: Caller, offset: Offset, size: number): MaybePromise<void>;
  /** Resolves when the cached inode has other mounts' earlier writes in the range, or without one, the size that they gave the file. */
  collect(inode: Inode, range?: ByteRange): MaybePromise<void>;

  mayBuffer(inode: Inode, range: ByteRange): boolean;
  /** Requests the range. It may be lost again by the time that this resolves. False: the write must be flushed before its reply. */
  beforeWrite(inode: Inode, range: ByteRange): Promise<boolean>;
  /** A write was buffered and journaled. null: it is a mapping's writeback, which takes no range. */
  wrote(inode: Inode, range: ByteRange | null): void;
  /** The file's buffered writes come from a process that has died. */
  restored(inode: Inode, bases: readonly WriteBase[]): void;

  /** The file's buffered writes may have lost their ranges. */
  isInDoubt(inode: Inode): boolean;
  /** Whether they would replace newer data of the cached version. */
  isOvertaken(inode: Inode): Promise<boolean>;
  /** A flush changes nothing that other holders of ranges cache. */
  isWithinRanges(inode: Inode): boolean;
  /** This mount has committed the cached content, without replacing newer data. */
  committed(inode: Inode): void;
}
