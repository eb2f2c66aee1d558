/** Read-only directories that are not stored: the root of a mount with several namespaces, and .kiseki/snapshots. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import type { Attr, FillEntry, Name } from "./posix/vfs.ts";
import { FileType } from "./records/inode-record.ts";

export interface SyntheticDirectory {
  readonly parentIno: number;
  attr(): MaybePromise<Attr>;
  lookup(name: Name): Promise<Attr | null>;
  readdir(offset: number, fill: FillEntry): Promise<void>;
}

interface SyntheticInode {
  readonly ino: number;
  readonly permissions: number;
  readonly nlink: number;
  readonly owner: { readonly uid: number; readonly gid: number };
  readonly time: { readonly sec: number; readonly nsec: number };
}

export function syntheticAttr({ ino, permissions, nlink, owner: { uid, gid }, time: { sec, nsec } }: SyntheticInode): Attr {
  const times = { atimeSec: sec, atimeNsec: nsec, mtimeSec: sec, mtimeNsec: nsec, ctimeSec: sec, ctimeNsec: nsec };
  return { ino, mode: FileType.DIRECTORY | permissions, nlink, uid, gid, rdev: 0, size: 0, blocks: 0, ...times };
}

/** Offers "." and ".." if they follow `offset`. Returns false if the buffer is full. */
export function fillDots(ino: number, parentIno: number, offset: number, fill: FillEntry): boolean {
  if (offset < 1 && !fill(".", ino, FileType.DIRECTORY, 1, null)) return false;
  return offset >= 2 || fill("..", parentIno, FileType.DIRECTORY, 2, null);
}
