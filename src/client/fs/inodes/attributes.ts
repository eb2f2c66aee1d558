/** setattr and extended attributes. */

import type { FileId } from "#client/crypto/file-id.ts";
import { now, type Timestamp } from "../posix/clock.ts";
import { FsError, isStale } from "../posix/errno.ts";
import { type Caller, type Name, type SetAttr, XattrFlag } from "../posix/vfs.ts";
import { FileType, type InodeAttributes } from "../records/inode-record.ts";
import { applyPending, type PendingAttributes } from "../records/pending-attributes.ts";
import { XattrDigest } from "../records/xattr-sum.ts";
import type { PlainPut } from "../shard/change.ts";
import { type Xattrs, xattrBytes, xattrsOf } from "../shard/loaded.ts";
import type { Inode } from "./inode.ts";
import { changeInode, type InodeChange } from "./inode-change.ts";
import type { NamespaceCache } from "./namespace.ts";
import { allowedAfterOwnerChange } from "./owner-change.ts";
import { withoutSetId } from "./set-id.ts";

/** Linux limits an attribute's value to 64 KiB and the list of names too (linux/limits.h XATTR_SIZE_MAX, XATTR_LIST_MAX). */
const XATTR_VALUE_MAX_BYTES = 65_536;
const XATTR_LIST_MAX_BYTES = 65_536;
/** File capabilities. A change of content or owner clears them (capabilities(7)). */
export const CAPABILITY_XATTR = "security.capability";
const PERMISSIONS = 0o7777;
const NO_XATTRS = xattrsOf(new Map());
/** The sum when only corrupt extended attributes remain. It differs from the empty sum, so that they are still fetched. */
const ONLY_CORRUPT = "\xff".repeat(16);

/** Digests of the cached extended attributes. */
const digests = new WeakMap<Xattrs, XattrDigest>();

/** The attributes that a setattr without a size changes. Only the mode's permission bits are used. */
export function pendingOf(inode: Inode, asked: SetAttr, caller: Caller): PendingAttributes {
  const change = allowedAfterOwnerChange(inode, asked, caller);
  const time = now();
  const pending: PendingAttributes = { ctime: time };
  let mode = inode.mode;
  if (change.mode !== undefined) mode = (mode & FileType.MASK) | (change.mode & PERMISSIONS);
  const changesOwner = change.uid !== undefined || change.gid !== undefined;
  if (changesOwner && change.mode === undefined && !inode.isDirectory) mode = withoutSetId({ mode, gid: inode.gid }, caller);
  if (mode !== inode.mode) pending.mode = mode;
  if (change.uid !== undefined) pending.uid = change.uid;
  if (change.gid !== undefined) pending.gid = change.gid;
  if (change.atime !== undefined) pending.atime = resolveTime(change.atime, time);
  if (change.mtime !== undefined) pending.mtime = resolveTime(change.mtime, time);
  return pending;
}

function resolveTime(time: Timestamp | "now", current: Timestamp): Timestamp {
  return time === "now" ? current : time;
}

/** Adds a change to the attributes that the file's next flush commits. Some must already be pending. */
export function changePending({ journal }: NamespaceCache, inode: Inode, change: PendingAttributes): void {
  inode.addPending(change);
  journal?.changed(inode.number, inode.pending ?? change);
}

/** Commits a setattr without a size. The caller holds the inode's lock, and nothing is pending. */
export async function changeAttributes(namespace: NamespaceCache, inode: Inode, change: SetAttr, caller: Caller): Promise<void> {
  await changeEvenIfRemoved(namespace, inode, () => {
    const attributes = applyPending(inode.stored, pendingOf(inode, change, caller));
    // From here on, only later changes of the entries override the directory's mtime.
    if (inode.isDirectory && change.mtime !== undefined) attributes.mtimeBumps = inode.counters?.bumps ?? 0;
    else if (inode.isDirectory) [attributes.mtimeSec, attributes.mtimeNsec] = [inode.stored.mtimeSec, inode.stored.mtimeNsec];
    return { attributes };
  });
}

/**
 * Like changeInode, but changes a removed directory, symbolic link or special file in memory. It may still be open or a working directory,
 * or another mount has just replaced it, and the kernel retries a call only once.
 */
async function changeEvenIfRemoved(
  namespace: NamespaceCache,
  inode: Inode,
  build: () => InodeChange | Promise<InodeChange>,
): Promise<void> {
  try {
    if (!isRemoved(inode)) return await changeInode(namespace, inode, build);
  } catch (error) {
    if (!isStale(error) || !isRemoved(inode)) throw error;
  }
  inode.changeRemoved((await build()).attributes);
}

/** The node no longer stores the inode. */
function isRemoved(inode: Inode): boolean {
  return inode.isOrphan && !inode.isRegular;
}

/** Commits chattr's flags. The caller holds the inode's lock, and nothing is pending. */
export async function replaceFlags(namespace: NamespaceCache, inode: Inode, flags: number): Promise<void> {
  if (isRemoved(inode)) throw new FsError("ESTALE");
  await changeInode(namespace, inode, () => ({ attributes: { ...applyPending(inode.stored, { ctime: now() }), flags } }));
}

/** All extended attributes of an inode; from memory while the inode is current. */
export async function loadXattrs(namespace: NamespaceCache, inode: Inode): Promise<Xattrs> {
  using retry = namespace.shard.queue.retrier();
  for (;;) {
    if (inode.stored.xattrSum === "") return NO_XATTRS;
    if (inode.xattrs !== null) return inode.xattrs;
    const { version } = inode;
    const xattrs = await namespace.shard.xattrs(inode);
    // With a corrupt record the sum cannot be verified. The others are only known to belong to this inode.
    if (xattrs.corrupt.size > 0 || digestOf(xattrs).sum === inode.stored.xattrSum) {
      namespace.trimContents();
      // An inode that was evicted meanwhile would never return its part of the budget.
      if (version === inode.version && (inode.isOrphan || namespace.peek(inode.number) === inode)) inode.cacheXattrs(xattrs);
      return xattrs;
    }
    await retry.afterConflict([inode]);
    await namespace.fetch(inode.number);
    if (version === inode.version)
      throw namespace.shard.rejectResponse(inode.number, "extended attributes do not match the inode's checksum");
  }
}

function digestOf(xattrs: Xattrs): XattrDigest {
  const digest = digests.get(xattrs) ?? XattrDigest.of(xattrs.found);
  digests.set(xattrs, digest);
  return digest;
}

/** One extended attribute. @throws FsError ENODATA; EIO: it is corrupt */
export async function getXattr(namespace: NamespaceCache, inode: Inode, name: Name): Promise<Uint8Array> {
  const { found, corrupt } = await loadXattrs(namespace, inode);
  const value = found.get(name);
  if (value !== undefined) return value;
  const isCorrupt = corrupt.size > 0 && corrupt.has(keyText(namespace, inode, name));
  throw isCorrupt ? new FsError("EIO", `inode ${inode.ino}: the extended attribute is corrupt`) : new FsError("ENODATA");
}

/** The key of an extended attribute in Xattrs.corrupt. */
function keyText(namespace: NamespaceCache, inode: Inode, name: Name): string {
  return Buffer.from(namespace.shard.xattrKey(inode.number, name)).toString("hex");
}

/** Sets an extended attribute. `request`, here and below: see Change. Throws EEXIST, ENODATA (flags), E2BIG, ENOSPC (the list would be too long). */
export async function setXattr(
  namespace: NamespaceCache,
  inode: Inode,
  name: Name,
  value: Uint8Array,
  flags: number,
  request = 0,
): Promise<void> {
  if (value.length > XATTR_VALUE_MAX_BYTES) throw new FsError("E2BIG");
  await changeXattr(namespace, inode, request, name, value, (exists) => {
    if ((flags & XattrFlag.CREATE) !== 0 && exists) throw new FsError("EEXIST");
    if ((flags & XattrFlag.REPLACE) !== 0 && !exists) throw new FsError("ENODATA");
  });
}

/** Removes an extended attribute, also one that is corrupt. Throws ENODATA. */
export async function removeXattr(namespace: NamespaceCache, inode: Inode, name: Name, request = 0): Promise<void> {
  await changeXattr(namespace, inode, request, name, null, (exists, isCorrupt) => {
    if (!exists && !isCorrupt) throw new FsError("ENODATA");
  });
}

/** The put of an extended attribute's record. */
export function xattrPut(key: Uint8Array, fileId: FileId, name: Name, value: Uint8Array): PlainPut {
  return { key, fileId, link: 0, chunks: [], plaintext: Buffer.concat([Uint8Array.of(name.length), Buffer.from(name, "latin1"), value]) };
}

/** A null `value` removes the attribute. `check` throws to reject the change. `adjust` changes the inode's attributes in the same delta. */
export async function changeXattr(
  namespace: NamespaceCache,
  inode: Inode,
  request: number,
  name: Name,
  value: Uint8Array | null,
  check: (exists: boolean, isCorrupt: boolean) => void,
  adjust?: (attributes: InodeAttributes, before: Xattrs["found"]) => void,
): Promise<void> {
  const key = namespace.shard.xattrKey(inode.number, name);
  let changed = (): Xattrs => NO_XATTRS;
  await inode.locked(async () => {
    await changeEvenIfRemoved(namespace, inode, async () => {
      const before = await loadXattrs(namespace, inode);
      const corrupt = new Set(before.corrupt);
      check(before.found.has(name), corrupt.delete(key.toHex()));
      const digest = digestOf(before).with(name, value);
      if (digest.listBytes > XATTR_LIST_MAX_BYTES) throw new FsError("ENOSPC");
      const attributes = applyPending(inode.stored, { ctime: now() });
      attributes.xattrSum = digest.listBytes === 0 && corrupt.size > 0 ? ONLY_CORRUPT : digest.sum;
      adjust?.(attributes, before.found);
      changed = () => {
        // The map is reused: a copy for each change would take quadratic time.
        const found = before === NO_XATTRS ? new Map<Name, Uint8Array>() : (before.found as Map<Name, Uint8Array>);
        const bytes = before.bytes + xattrBytes(name, value) - xattrBytes(name, found.get(name));
        if (value === null) found.delete(name);
        else found.set(name, value);
        const after = { found, corrupt, bytes };
        digests.set(after, digest);
        return after;
      };
      if (value === null) return { attributes, request, deletes: [key] };
      return { attributes, request, puts: [xattrPut(key, inode.fileId, name, value)] };
    });
    namespace.trimContents();
    inode.cacheXattrs(changed());
  });
}
