/**
 * The root_squash option. The kernel lets root pass every permission check, so this repeats the checks for the anonymous user, by mode
 * bits. It sees only requests that reach the mount: root can still traverse dentries that the kernel has cached.
 */

import { narrowedMode } from "#client/fs/posix/acl.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { type Attr, after, type Name, OpenFlag, type Vfs } from "#client/fs/posix/vfs.ts";
import { isDevice } from "#client/fs/records/spare-fields.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import * as k from "#ffi/libfuse3/kernel.ts";
import type { OwnerOverride } from "../wire/attributes.ts";
import { type Account, BODY, type RequestReader } from "../wire/requests.ts";
import { isChangingIoctl } from "./ioctls.ts";
import type { OperationContext } from "./operation-context.ts";
import type { Operation } from "./operations.ts";
import { isWriteProof, setxattrNameAt } from "./xattrs.ts";

const READ = 0o4;
const WRITE = 0o2;
const SEARCH = 0o1;
const STICKY = 0o1000;
/** __FMODE_EXEC in the flags of an OPEN: the file is opened by execve(2). */
const OPEN_TO_EXECUTE = 0x20;
/** FATTR_CTIME. With writeback_cache, the kernel sends it and mtime for any user's write, often from one of its own threads. */
const FATTR_CTIME = 1 << 10;

export class RootSquash {
  readonly #vfs: Vfs;
  readonly #anonymous: Account;
  readonly #shownOwner: OwnerOverride;

  constructor(vfs: Vfs, anonymous: Account, shownOwner: OwnerOverride) {
    this.#vfs = vfs;
    this.#anonymous = anonymous;
    this.#shownOwner = shownOwner;
  }

  /** Checks the current request, which root has sent. @throws FsError EACCES, EPERM */
  check(operation: Operation["name"], context: OperationContext): MaybePromise<void> {
    if (this.#anonymous.uid === 0) return;
    const { request } = context;
    const { ino } = request;
    // Unmounting opens the mount's root to sync it, so only its listing is refused.
    const isRoot = ino === this.#vfs.rootIno;
    switch (operation) {
      case "lookup":
        return this.#requireAccess(ino, SEARCH);
      case "opendir":
        return isRoot ? undefined : this.#requireAccess(ino, READ);
      case "readdir":
      case "readdirplus":
        return isRoot ? this.#requireAccess(ino, READ) : undefined;
      case "open":
        return this.#requireAccess(ino, accessOf(request.u32(BODY + k.fuse_open_in.flags)));
      case "mknod":
        if (isDevice(request.u32(BODY + k.fuse_mknod_in.mode))) throw new FsError("EPERM");
        return this.#requireAccess(ino, WRITE | SEARCH);
      case "create":
      case "mkdir":
      case "symlink":
      case "link":
        return this.#requireAccess(ino, WRITE | SEARCH);
      case "unlink":
      case "rmdir":
        return this.#requireMayRemove(ino, request.lastName(BODY));
      case "rename":
        return this.#checkRename(request);
      case "setattr":
        return this.#checkSetattr(request);
      case "getxattr":
        return request.lastName(BODY + k.fuse_getxattr_in.SIZE).startsWith("user.") ? this.#requireAccess(ino, READ) : undefined;
      case "setxattr":
        return isWriteProof(request) ? undefined : this.#requireMayChangeXattr(ino, request.name(setxattrNameAt(request)));
      case "removexattr":
        return this.#requireMayChangeXattr(ino, request.lastName(BODY));
      case "ioctl":
        return isChangingIoctl(context) ? this.#requireOwner(ino) : undefined;
      default:
        return;
    }
  }

  #checkRename(request: RequestReader): MaybePromise<void> {
    const newParent = request.inoAt(BODY + k.fuse_rename_in.newdir);
    const namesAt = BODY + (request.opcode === k.FUSE_RENAME2 ? k.fuse_rename2_in.SIZE : k.fuse_rename_in.SIZE);
    const newName = request.lastName(request.endOfString(namesAt) + 1);
    return after(this.#requireMayRemove(request.ino, request.name(namesAt)), () => this.#requireMayRemove(newParent, newName));
  }

  #checkSetattr(request: RequestReader): MaybePromise<void> {
    const at = k.fuse_setattr_in;
    const valid = request.u32(BODY + at.valid);
    if ((valid & ~k.FATTR_FH) === (k.FATTR_MTIME | FATTR_CTIME)) return;
    const has = (flags: number): boolean => (valid & flags) !== 0;
    const [uid, gid] = [request.u32(BODY + at.uid), request.u32(BODY + at.gid)];
    const truncates = has(k.FATTR_SIZE);
    const touches = !truncates && has(k.FATTR_ATIME | k.FATTR_MTIME);
    const setsTimes = touches && !(has(k.FATTR_ATIME_NOW) && has(k.FATTR_MTIME_NOW));
    return after(this.#vfs.getattr(request.ino), (attr) => {
      const givesAway = has(k.FATTR_UID) && uid !== this.#anonymous.uid;
      const joinsGroup = has(k.FATTR_GID) && gid !== this.#anonymous.gid && gid !== attr.gid;
      const needsOwner = setsTimes || has(k.FATTR_MODE | k.FATTR_UID | k.FATTR_GID);
      if (givesAway || joinsGroup || (needsOwner && !this.#owns(attr))) throw new FsError("EPERM");
      const needsWrite = truncates ? !has(k.FATTR_FH) : touches && !this.#owns(attr);
      if (needsWrite) this.#requireBits(attr, WRITE);
    });
  }

  #requireMayChangeXattr(ino: number, name: Name): MaybePromise<void> {
    if (name.startsWith("user.")) return this.#requireAccess(ino, WRITE);
    if (name.startsWith("system.")) return this.#requireOwner(ino);
    throw new FsError("EPERM");
  }

  #requireMayRemove(parent: number, name: Name): MaybePromise<void> {
    return after(this.#vfs.getattr(parent), (directory) => {
      this.#requireBits(directory, WRITE | SEARCH);
      if ((directory.mode & STICKY) === 0 || this.#owns(directory)) return;
      return after(this.#vfs.lookup(parent, name), (found) => {
        if (found !== null && !this.#owns(found)) throw new FsError("EPERM");
      });
    });
  }

  #requireOwner(ino: number): MaybePromise<void> {
    return after(this.#vfs.getattr(ino), (attr) => {
      if (!this.#owns(attr)) throw new FsError("EPERM");
    });
  }

  #requireAccess(ino: number, bits: number): MaybePromise<void> {
    return after(this.#vfs.getattr(ino), (attr) => this.#requireBits(attr, bits));
  }

  #requireBits(attr: Attr, bits: number): void {
    const shift = this.#owns(attr) ? 6 : (this.#shownOwner.gid ?? attr.gid) === this.#anonymous.gid ? 3 : 0;
    if (((narrowedMode(attr.mode, attr.aclSummary ?? 0) >> shift) & bits) !== bits) throw new FsError("EACCES");
  }

  #owns({ uid }: Attr): boolean {
    return (this.#shownOwner.uid ?? uid) === this.#anonymous.uid;
  }
}

/** The permission bits that an open with these flags needs. */
export function accessOf(flags: number): number {
  if ((flags & OPEN_TO_EXECUTE) !== 0) return SEARCH;
  const access = flags & OpenFlag.O_ACCMODE;
  const writes = access !== OpenFlag.O_RDONLY || (flags & OpenFlag.O_TRUNC) !== 0;
  return (access === OpenFlag.O_WRONLY ? 0 : READ) | (writes ? WRITE : 0);
}
