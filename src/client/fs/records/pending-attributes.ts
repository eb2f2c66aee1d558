import { isLater, type Timestamp } from "../posix/clock.ts";
import type { Offset } from "../posix/vfs.ts";
import type { InodeAttributes } from "./inode-record.ts";

/** Locally changed attributes, which the next flush commits. */
export interface PendingAttributes {
  /** The least size that the buffered writes give the file. */
  size?: Offset;
  mode?: number;
  uid?: number;
  gid?: number;
  atime?: Timestamp;
  mtime?: Timestamp;
  ctime?: Timestamp;
}

/** Whether a change has more than the size and times that writes leave. */
export function setsAttributes(pending: PendingAttributes | null): boolean {
  const { mode, uid, gid, atime, mtime, ctime } = pending ?? {};
  return (mode ?? uid ?? gid ?? atime) !== undefined || mtime?.sec !== ctime?.sec || mtime?.nsec !== ctime?.nsec;
}

/** Whether another mount has changed the file after the buffered writes whose times are pending. */
export function areTimesOvertaken({ mtime, ctime }: PendingAttributes, stored: InodeAttributes): boolean {
  return mtime !== undefined && mtime === ctime && isLater(stored.ctimeSec, stored.ctimeNsec, mtime.sec, mtime.nsec);
}

/**
 * The pending attributes of overtaken writes. The later times stay, plus a nanosecond, so that a snapshot's times still show that the
 * writes have arrived.
 */
export function withLaterTimes(pending: PendingAttributes, stored: InodeAttributes): PendingAttributes {
  const { mtimeSec, mtimeNsec, ctimeSec, ctimeNsec } = stored;
  const next = (sec: number, nsec: number): Timestamp => (nsec + 1 < 1e9 ? { sec, nsec: nsec + 1 } : { sec: sec + 1, nsec: 0 });
  // Only utime(2) can set an mtime beyond the ctime, and a write replaces that.
  const isOfWrite = !isLater(mtimeSec, mtimeNsec, ctimeSec, ctimeNsec);
  const keepsMtime = isOfWrite && pending.mtime !== undefined && isLater(mtimeSec, mtimeNsec, pending.mtime.sec, pending.mtime.nsec);
  return { ...pending, ctime: next(ctimeSec, ctimeNsec), ...(keepsMtime && { mtime: next(mtimeSec, mtimeNsec) }) };
}

/** The stored attributes with a change applied, except for its size. */
export function applyPending(stored: InodeAttributes, pending: PendingAttributes): InodeAttributes {
  const attributes = { ...stored };
  if (pending.mode !== undefined) attributes.mode = pending.mode;
  if (pending.uid !== undefined) attributes.uid = pending.uid;
  if (pending.gid !== undefined) attributes.gid = pending.gid;
  if (pending.atime !== undefined) [attributes.atimeSec, attributes.atimeNsec] = [pending.atime.sec, pending.atime.nsec];
  if (pending.mtime !== undefined) [attributes.mtimeSec, attributes.mtimeNsec] = [pending.mtime.sec, pending.mtime.nsec];
  if (pending.ctime !== undefined) [attributes.ctimeSec, attributes.ctimeNsec] = [pending.ctime.sec, pending.ctime.nsec];
  return attributes;
}
