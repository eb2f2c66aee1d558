import type { Timestamp } from "../posix/clock.ts";
import type { Offset } from "../posix/vfs.ts";
import type { InodeAttributes } from "./inode-record.ts";

/** Locally changed attributes, which the next flush commits. */
export interface PendingAttributes {
  /** Set by writes: the file is at least this long. */
  size?: Offset;
  mode?: number;
  uid?: number;
  gid?: number;
  atime?: Timestamp;
  mtime?: Timestamp;
  ctime?: Timestamp;
}

/** Whether it has more than the size and times that writes leave. */
export function setsAttributes(pending: PendingAttributes | null): boolean {
  const { mode, uid, gid, atime, mtime, ctime } = pending ?? {};
  return (mode ?? uid ?? gid ?? atime) !== undefined || mtime?.sec !== ctime?.sec || mtime?.nsec !== ctime?.nsec;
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
