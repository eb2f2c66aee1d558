/**
 * The operation table: one entry for each supported request. `call` decodes the request, whose bytes are valid only until it returns, and
 * calls the Vfs. `reply` encodes the result. Other requests (ACCESS, POLL, BMAP) get ENOSYS, and the kernel then stops sending them.
 */

import { LINEAGE_XATTR } from "#client/control/lineage.ts";
import { REPORT_XATTR } from "#client/control/mount-report.ts";
import { ACCESS_ACL } from "#client/fs/posix/acl.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import {
  type Attr,
  after,
  type Caller,
  type ConflictingLock,
  type Name,
  type Offset,
  type ReadResult,
  RenameFlag,
  type SetAttr,
  type StatFs,
} from "#client/fs/posix/vfs.ts";
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { FLUSH_XATTR } from "#common/process/lifecycle/flush-request.ts";
import * as k from "#ffi/libfuse3/kernel.ts";
import { FUSE_STATX } from "#ffi/libfuse3/statx.ts";
import { GONE } from "../invalidate/name-expiries.ts";
import { bytesOf } from "../wire/replies.ts";
import { BODY, knownId, type RequestReader } from "../wire/requests.ts";
import { beforeEntering } from "./directory-bar.ts";
import type { DirectoryBuffer } from "./directory-buffer.ts";
import { cachesBriefly, changing, giveAttributes, giveNewName, type NamedAttr, replaceDentry } from "./directory-changes.ts";
import { ioctl, isChangingIoctl } from "./ioctls.ts";
import { getLock, lockOwner, setLock } from "./locks.ts";
import { type LookedUp, lookup, replyLookup } from "./lookup.ts";
import type { OperationName } from "./opcodes.ts";
import { type CreateReply, createFile, type OpendirReply, type OpenReply, openDirectory, openFile, releaseFile } from "./open.ts";
import type { OperationContext, Requester } from "./operation-context.ts";
import { read } from "./read.ts";
import { copyFileRange, fallocate, write } from "./write.ts";
import {
  checkNameToRead,
  checkXattrName,
  isExtendedSetxattr,
  isWriteProof,
  listReply,
  setxattrNameAt,
  setxattrValue,
  valueReply,
  type XattrReply,
} from "./xattrs.ts";

/** A table entry. Its result type is erased, because the session only passes results from `call` to `reply`. */
export interface Operation<Returned = unknown, Taken = never> {
  readonly name: OperationName;
  call(context: OperationContext): MaybePromise<Returned>;
  reply(context: OperationContext, req: Requester, result: Taken): number;
  /** Bytes of file content transferred. Absent: none. */
  moved?(result: Taken): number;
}

function operation<T>(typed: Operation<T, T>): Operation {
  return typed;
}

type EmptyCall = (context: OperationContext) => MaybePromise<void>;
type Removal = (caller: Caller) => MaybePromise<void>;
type Reply<T> = Operation<T, T>["reply"];

const replyOk: Reply<void> = ({ replies }, req) => replies.ok(req);
const replyEntry: Reply<NamedAttr> = (context, req, named) => context.replies.entry(req, named.attr, giveNewName(context, req, named));
const replyAttr: Reply<Attr> = ({ replies }, req, attr) => replies.attr(req, attr);
const replyXattr: Reply<XattrReply> = ({ replies }, req, response) =>
  typeof response === "number" ? replies.size(req, response) : replies.bytes(req, response);

/** An operation whose reply has no body. */
function empty(name: Operation["name"], call: EmptyCall): Operation {
  return operation<void>({ name, call, reply: replyOk });
}

/** An operation that creates an entry in the request's directory, and replies with its inode. */
function createOperation(
  operationName: Operation["name"],
  call: (context: OperationContext) => { name: Name; created: MaybePromise<Attr> },
): Operation {
  return operation<NamedAttr>({
    name: operationName,
    call: (context) => {
      const directory = context.request.ino;
      return changing(context, [directory], () => {
        const { name, created } = call(context);
        return after(created, (attr) => ({ directory, name, attr: context.sizes.entryReply(attr) }));
      });
    },
    reply: replyEntry,
  });
}

function setattrChange(request: RequestReader): SetAttr {
  const at = k.fuse_setattr_in;
  const valid = request.u32(BODY + at.valid);
  const change: SetAttr = {};
  if (valid & k.FATTR_MODE) change.mode = request.u32(BODY + at.mode);
  if (valid & k.FATTR_UID) change.uid = request.u32(BODY + at.uid);
  if (valid & k.FATTR_GID) change.gid = request.u32(BODY + at.gid);
  if (valid & k.FATTR_SIZE) change.size = request.offset(BODY + at.size);
  if (valid & k.FATTR_ATIME_NOW) change.atime = "now";
  else if (valid & k.FATTR_ATIME) change.atime = { sec: request.seconds(BODY + at.atime), nsec: request.u32(BODY + at.atimensec) };
  if (valid & k.FATTR_MTIME_NOW) change.mtime = "now";
  else if (valid & k.FATTR_MTIME) change.mtime = { sec: request.seconds(BODY + at.mtime), nsec: request.u32(BODY + at.mtimensec) };
  return change;
}

function setattr({ vfs, request, caller, modes, sizes, rollbacks }: OperationContext): MaybePromise<Attr> {
  const { ino, generation } = request;
  const valid = request.u32(BODY + k.fuse_setattr_in.valid);
  const who = caller(0, (valid & k.FATTR_KILL_SUIDGID) !== 0);
  const handle = valid & k.FATTR_FH ? request.u64(BODY + k.fuse_setattr_in.fh) : null;
  const change = setattrChange(request);
  if (handle !== null && change.size !== undefined) change.isRollback = rollbacks.checkFor(who.pid, ino, handle);
  const changed = sizes.setattr(who.pid, ino, change.size, () => vfs.setattr(who, ino, change, handle));
  if (modes === null) return changed;
  const settle = (attr: Attr): MaybePromise<Attr> => {
    modes.changed(ino, generation);
    return modes.pendingInvalidation?.then(() => attr) ?? attr;
  };
  return changed instanceof Promise ? changed.then(settle) : settle(changed);
}

/** rename(2) comes as FUSE_RENAME, renameat2(2) with flags as FUSE_RENAME2, which has a larger struct. */
function rename(context: OperationContext): MaybePromise<void> {
  const { vfs, request, caller, names } = context;
  const parent = request.ino;
  const second = request.opcode === k.FUSE_RENAME2;
  const newParent = request.inoAt(BODY + k.fuse_rename_in.newdir);
  const flags = second ? request.u32(BODY + k.fuse_rename2_in.flags) : 0;
  const namesAt = BODY + (second ? k.fuse_rename2_in.SIZE : k.fuse_rename_in.SIZE);
  const name = request.name(namesAt);
  const newName = request.lastName(request.endOfString(namesAt) + 1);
  const isHeld = (directory: number, of: Name): boolean => vfs.holdsName?.(directory, of, undefined) ?? true;
  const isExchange = (flags & RenameFlag.EXCHANGE) !== 0;
  const victim = isExchange ? undefined : names.lookedUp(request.pid, newParent, newName);
  const [source, target] = [names.dentryOf(parent, name), names.dentryOf(newParent, newName)];
  const who = caller();
  return changing(context, [parent, newParent], async () => {
    const movesTarget = isExchange && names.moves(newParent, newName, parent, name);
    const movesSource = names.moves(parent, name, newParent, newName);
    try {
      await vfs.rename(who, parent, name, newParent, newName, flags, victim);
    } catch (error) {
      if (movesTarget) names.retarget(parent, name, source);
      if (movesSource) names.retarget(newParent, newName, target);
      // The caller may now look for the file where the winner has put it.
      if ((target === null || target < 0) && error instanceof FsError && error.code === "ENOENT")
        await names.endAbsence(newParent, newName);
      throw error;
    }
    // The kernel takes no notification while the rename has the lock. One that was reported meanwhile has expired the source before.
    const moved = movesTarget ? source : names.dentryOf(parent, name);
    replaceDentry(names, who, { directory: parent, name }, moved, isExchange ? target : GONE);
    replaceDentry(names, who, { directory: newParent, name: newName }, target, moved);
    if (movesSource) names.moved(parent, newParent, isHeld(newParent, newName));
    if (movesTarget) names.moved(newParent, parent, isHeld(parent, name));
  });
}

function rmdir(context: OperationContext): MaybePromise<void> {
  const { vfs, request, names } = context;
  const { ino: parent, pid } = request;
  const name = request.lastName(BODY);
  const victim = names.lookedUp(pid, parent, name) ?? names.cachedAs(parent, name);
  // The kernel locks the victim too.
  const remove: Removal = (who) => vfs.rmdir(who, parent, name, victim);
  return changing(context, victim === undefined ? [parent] : [parent, victim], () => removeName(context, parent, name, remove));
}

function unlink(context: OperationContext): MaybePromise<void> {
  const { vfs, request } = context;
  const [parent, name] = [request.ino, request.lastName(BODY)];
  return changing(context, [parent], () => removeName(context, parent, name, (who) => vfs.unlink(who, parent, name)));
}

function removeName({ caller, names }: OperationContext, directory: number, name: Name, remove: Removal): MaybePromise<void> {
  const who = caller();
  return after(remove(who), () => replaceDentry(names, who, { directory, name }, names.dentryOf(directory, name), GONE));
}

function readDirectory({ vfs, request, directories }: OperationContext, plus: boolean): MaybePromise<DirectoryBuffer> {
  const buffer = directories.take(request.ino, request.u32(BODY + k.fuse_read_in.size), plus, cachesBriefly(vfs, request.ino, request.pid));
  const giveBack = (error: unknown): never => {
    directories.giveBack(buffer);
    throw error;
  };
  try {
    const filled = vfs.readdir(
      request.ino,
      request.u64(BODY + k.fuse_read_in.fh) || -request.pid,
      request.u64(BODY + k.fuse_read_in.offset),
      plus,
      buffer.fill,
    );
    return filled instanceof Promise ? filled.then(() => buffer, giveBack) : buffer;
  } catch (error) {
    return giveBack(error);
  }
}

const replyDirectory: Reply<DirectoryBuffer> = ({ replies, directories }, req, buffer) => {
  buffer.finish(req.pid);
  const result = replies.bytes(req, buffer.memory.bytes.subarray(0, buffer.used));
  directories.giveBack(buffer);
  return result;
};

function setxattr({ vfs, request, caller, hasAcls }: OperationContext): MaybePromise<void> {
  const name = checkXattrName(request.name(setxattrNameAt(request)), hasAcls);
  // A copy: unlike write, a Vfs may keep the value.
  const value = new Uint8Array(setxattrValue(request));
  const who = caller();
  if (name === ACCESS_ACL && isExtendedSetxattr(request)) {
    who.isInInodeGroup = (request.u32(BODY + k.fuse_setxattr_in.setxattr_flags) & k.FUSE_SETXATTR_ACL_KILL_SGID) === 0;
  }
  return vfs.setxattr(who, request.ino, name, value, request.u32(BODY + k.fuse_setxattr_in.flags));
}

function removexattr(context: OperationContext): MaybePromise<void> {
  const { vfs, request, caller, hasAcls } = context;
  return changing(
    context,
    [request.ino],
    () => vfs.removexattr(caller(), request.ino, checkXattrName(request.lastName(BODY), hasAcls)),
    false,
  );
}

export const OPERATIONS: readonly Operation[] = [
  operation<LookedUp>({ name: "lookup", call: lookup, reply: replyLookup }),
  operation<{ attr: Attr; isStatx: boolean }>({
    name: "getattr",
    call: (context) => {
      const { vfs, request, names, pages, sizes, rollbacks } = context;
      const isStatx = request.opcode === FUSE_STATX;
      const isForIo = (request.u32(BODY + k.fuse_getattr_in.getattr_flags) & k.FUSE_GETATTR_FH) !== 0;
      const { ino, pid } = request;
      rollbacks.noteRequestOf(pid);
      names.lastEntries.noteGetattr(pid);
      const current = beforeEntering(context, ino, pid)?.then(() => vfs.getattr(ino)) ?? vfs.getattr(ino);
      const coherent = after(current, (attr) => pages.beforeSize(attr)?.then(() => attr) ?? attr);
      return after(coherent, (seen) => after(sizes.getattrReply(pid, seen, isForIo), (attr) => ({ attr, isStatx })));
    },
    reply: ({ replies, names }, req, { attr, isStatx }) => {
      giveAttributes(names, req.pid, attr);
      return isStatx ? replies.statx(req, attr) : replies.attr(req, attr);
    },
  }),
  operation<Attr>({
    name: "setattr",
    call: (context) => changing(context, [context.request.ino], setattr, false),
    reply: replyAttr,
  }),
  operation<Name>({
    name: "readlink",
    call: ({ vfs, request }) => vfs.readlink(request.ino),
    reply: ({ replies }, req, target) => replies.bytes(req, Buffer.from(target, "latin1")),
  }),
  createOperation("mknod", ({ vfs, request, caller }) => {
    const at = k.fuse_mknod_in;
    const name = request.lastName(BODY + at.SIZE);
    const who = caller(request.u32(BODY + at.umask));
    return { name, created: vfs.mknod(who, request.ino, name, request.u32(BODY + at.mode), request.u32(BODY + at.rdev)) };
  }),
  createOperation("mkdir", ({ vfs, request, caller }) => {
    const at = k.fuse_mkdir_in;
    const name = request.lastName(BODY + at.SIZE);
    return { name, created: vfs.mkdir(caller(request.u32(BODY + at.umask)), request.ino, name, request.u32(BODY + at.mode)) };
  }),
  createOperation("symlink", ({ vfs, request, caller }) => {
    const name = request.name(BODY);
    return { name, created: vfs.symlink(caller(), request.ino, name, request.lastString(request.endOfString(BODY) + 1)) };
  }),
  createOperation("link", ({ vfs, request, caller }) => {
    const name = request.lastName(BODY + k.fuse_link_in.SIZE);
    return { name, created: vfs.link(caller(), request.inoAt(BODY + k.fuse_link_in.oldnodeid), request.ino, name) };
  }),
  empty("unlink", unlink),
  empty("rmdir", rmdir),
  empty("rename", rename),

  operation<CreateReply>({
    name: "create",
    call: (context) => changing(context, [context.request.ino], createFile),
    reply: (context, req, created) => {
      const { attr, opened, backingId } = created;
      return context.replies.created(req, context.sizes.entryReply(attr), opened, backingId, giveNewName(context, req, created));
    },
  }),
  operation<OpenReply>({
    name: "open",
    call: openFile,
    reply: ({ replies }, req, { opened, backingId }) => replies.opened(req, opened, backingId),
    moved: ({ storedBytes = 0 }) => storedBytes,
  }),
  operation<ReadResult>({ name: "read", call: read, reply: ({ replies }, req, result) => replies.pieces(req, result), moved: bytesOf }),
  operation<number>({
    name: "write",
    call: write,
    reply: ({ replies }, req, bytes) => replies.written(req, bytes),
    moved: (bytes) => bytes,
  }),
  empty("flush", ({ vfs, request, caller, sizes }) => {
    sizes.noteRequestOf(request.pid, request.ino);
    const at = k.fuse_flush_in;
    return vfs.flush(caller(), request.ino, request.u64(BODY + at.fh), lockOwner(request, BODY + at.lock_owner));
  }),
  empty("release", releaseFile),
  empty("fsync", ({ vfs, request, caller, sizes }) => {
    const dataOnly = (request.u32(BODY + k.fuse_fsync_in.fsync_flags) & k.FUSE_FSYNC_FDATASYNC) !== 0;
    return sizes.whileLocked(request.pid, request.ino, vfs.fsync(caller(), request.ino, request.u64(BODY + k.fuse_fsync_in.fh), dataOnly));
  }),
  empty("fallocate", fallocate),
  operation<Offset>({
    name: "lseek",
    call: ({ vfs, request }) => {
      const at = k.fuse_lseek_in;
      return vfs.lseek(request.ino, request.u64(BODY + at.fh), request.offset(BODY + at.offset), request.u32(BODY + at.whence));
    },
    reply: ({ replies }, req, offset) => replies.position(req, offset),
  }),
  operation<number>({ name: "copy_file_range", call: copyFileRange, reply: ({ replies }, req, bytes) => replies.written(req, bytes) }),

  operation<ConflictingLock | null>({ name: "getlk", call: getLock, reply: ({ replies }, req, lock) => replies.lock(req, lock) }),
  empty("setlk", setLock),
  empty("flock", setLock),

  operation<OpendirReply>({
    name: "opendir",
    call: openDirectory,
    reply: ({ replies }, req, { handle, cache }) => replies.openedDirectory(req, handle, cache),
  }),
  operation<DirectoryBuffer>({ name: "readdir", call: (context) => readDirectory(context, false), reply: replyDirectory }),
  operation<DirectoryBuffer>({ name: "readdirplus", call: (context) => readDirectory(context, true), reply: replyDirectory }),
  empty("releasedir", ({ vfs, request, responses }) => {
    const handle = request.u64(BODY + k.fuse_release_in.fh);
    responses.delete(handle);
    return vfs.releasedir(handle);
  }),
  empty("fsyncdir", ({ vfs, request }) => vfs.fsyncdir(request.ino)),
  empty("syncfs", ({ syncfs }) => syncfs?.()),

  operation<StatFs>({
    name: "statfs",
    call: ({ vfs, request }) => vfs.statfs(request.ino),
    reply: ({ replies }, req, stat) => replies.statfs(req, stat),
  }),
  empty("setxattr", (context) => {
    const { request, writeAccess } = context;
    return isWriteProof(request)
      ? writeAccess.addProof(request.ino, setxattrValue(request))
      : changing(context, [request.ino], setxattr, false);
  }),
  operation<XattrReply>({
    name: "getxattr",
    call: ({ vfs, request, hasAcls, report, lineage }) => {
      const size = request.u32(BODY + k.fuse_getxattr_in.size);
      const name = request.lastName(BODY + k.fuse_getxattr_in.SIZE);
      if (name === LINEAGE_XATTR && lineage !== null) return lineage(request.ino).then((text) => valueReply(Buffer.from(text), size));
      if (name === FLUSH_XATTR) return after(vfs.fsyncdir(vfs.rootIno), () => valueReply(new Uint8Array(), size));
      if (name === REPORT_XATTR && report !== null)
        return report(knownId(request.uid, request.pid, "Uid")).then((text) => valueReply(Buffer.from(text), size));
      return after(vfs.getxattr(request.ino, checkNameToRead(name, hasAcls)), (value) => valueReply(value, size));
    },
    reply: replyXattr,
  }),
  operation<XattrReply>({
    name: "listxattr",
    call: ({ vfs, request, hasAcls }) => {
      const size = request.u32(BODY + k.fuse_getxattr_in.size);
      const { uid, pid } = request;
      return after(vfs.listxattr(request.ino), (names) => listReply(names, size, uid, pid, hasAcls));
    },
    reply: replyXattr,
  }),
  empty("removexattr", removexattr),
  operation<Uint8Array>({
    name: "ioctl",
    call: (context) => (isChangingIoctl(context) ? changing(context, [context.request.ino], ioctl, false) : ioctl(context)),
    reply: ({ replies }, req, data) => replies.ioctl(req, data),
  }),
];
