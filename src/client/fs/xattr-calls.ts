/** Extended attributes. Those named system.posix_acl_* are ACLs. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { loadAcl, mayHaveAcl, modeAfterAcl, storeAcl } from "./inodes/acls.ts";
import { getXattr, loadXattrs, removeXattr, setXattr } from "./inodes/attributes.ts";
import { requireMayChange } from "./inodes/flags.ts";
import { Inode } from "./inodes/inode.ts";
import { ATTRIBUTES } from "./inodes/write-order.ts";
import { ACCESS_ACL, decodeAcl, encodeAcl, isAclName, isMinimal } from "./posix/acl.ts";
import { FsError } from "./posix/errno.ts";
import type { Caller, Name } from "./posix/vfs.ts";
import { RETENTION_XATTR } from "./trash/recorded-retention.ts";
import type { Volume } from "./volume.ts";
import type { VolumeTable } from "./volume-table.ts";

/**
 * This error is shared, because creating an Error takes 9 us and the kernel queries capabilities before each exec and each file's first
 * write.
 */
const NO_XATTR = new FsError("ENODATA");

export async function setxattr(
  volumes: VolumeTable,
  caller: Caller,
  ino: number,
  name: Name,
  value: Uint8Array,
  flags: number,
): Promise<void> {
  const inode = await volumes.inode(ino);
  requireMayChange(inode);
  if (isAclName(name)) return await setAcl(volumes.writable(ino), inode, name, value, caller);
  await setXattr(volumes.writable(ino).namespace, inode, name, value, flags, caller.request);
}

export function getxattr(volumes: VolumeTable, ino: number, name: Name): MaybePromise<Uint8Array> {
  if (volumes.isSynthetic(ino)) throw new FsError("ENODATA");
  const inode = volumes.inode(ino);
  if (inode instanceof Inode && inode.stored.xattrSum === "") throw NO_XATTR;
  return loadXattr(volumes, ino, name);
}

async function loadXattr(volumes: VolumeTable, ino: number, name: Name): Promise<Uint8Array> {
  if (isAclName(name)) return await getAcl(volumes.of(ino), await volumes.inode(ino), name);
  return await getXattr(volumes.of(ino).namespace, await volumes.inode(ino), name);
}

export async function listxattr(volumes: VolumeTable, ino: number): Promise<Name[]> {
  if (volumes.isSynthetic(ino)) return [];
  const { namespace, reserved } = volumes.of(ino);
  const inode = await volumes.inode(ino);
  const names = [...(await loadXattrs(namespace, inode)).found.keys()].filter((name) => name !== RETENTION_XATTR);
  return reserved.has(inode) ? names.filter((name) => !isAclName(name)) : names;
}

export async function removexattr(volumes: VolumeTable, caller: Caller, ino: number, name: Name): Promise<void> {
  const inode = await volumes.inode(ino);
  requireMayChange(inode);
  if (isAclName(name)) return await setAcl(volumes.writable(ino), inode, name, null, caller);
  await removeXattr(volumes.writable(ino).namespace, inode, name, caller.request);
}

/** @throws FsError ENODATA */
async function getAcl({ namespace, reserved }: Volume, inode: Inode, name: Name): Promise<Uint8Array> {
  const acl = reserved.has(inode) ? null : await loadAcl(namespace, inode, name);
  if (acl === null) throw new FsError("ENODATA");
  return encodeAcl(acl);
}

/** A null `value` removes the ACL, and succeeds if there is none, as on ext4. */
async function setAcl(volume: Volume, inode: Inode, name: Name, value: Uint8Array | null, caller: Caller): Promise<void> {
  const acl = value === null ? null : decodeAcl(value);
  if (await volume.reserved.isFixed(inode, caller)) return;
  if (!mayHaveAcl(inode, name)) {
    if (acl === null) return;
    // cp -a sets the mode of every file this way, and a chmod can be committed with the file's data.
    if (name === ACCESS_ACL && isMinimal(acl))
      return void (await volume.writes.setattr(inode, caller, { mode: modeAfterAcl(inode, acl, caller) }));
  }
  await volume.namespace.order.collect(inode, ATTRIBUTES);
  if (inode.pending !== null) await volume.writes.flush(inode);
  await storeAcl(volume.namespace, inode, name, acl, caller);
}
