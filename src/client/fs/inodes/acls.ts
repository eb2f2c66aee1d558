/** Reads and changes the ACLs of an inode (../posix/acl.ts). */
import {
  ACCESS_ACL,
  type Acl,
  AclSummary,
  aclWithMode,
  DEFAULT_ACL,
  decodeAcl,
  encodeAcl,
  isMinimal,
  modeWithAcl,
  summarizeAcls,
} from "../posix/acl.ts";
import { FsError } from "../posix/errno.ts";
import type { Caller, Name } from "../posix/vfs.ts";
import { aclSummaryOf, isDevice, setAclSummary } from "../records/spare-fields.ts";
import { changeXattr, getXattr } from "./attributes.ts";
import type { Inode } from "./inode.ts";
import type { NamespaceCache } from "./namespace.ts";
import { allowedAfterOwnerChange } from "./owner-change.ts";

const SET_GID = 0o2000;

/** Whether the inode may have this ACL. Sends no request. */
export function mayHaveAcl({ stored }: Inode, name: Name): boolean {
  if (stored.xattrSum === "") return false;
  return isDevice(stored.mode) || (aclSummaryOf(stored) & (name === ACCESS_ACL ? AclSummary.HAS_ACCESS : AclSummary.HAS_DEFAULT)) !== 0;
}

/** Loads an ACL, or returns null if the inode has none. @throws FsError EIO: it is corrupt */
export async function loadAcl(namespace: NamespaceCache, inode: Inode, name: Name): Promise<Acl | null> {
  if (!mayHaveAcl(inode, name)) return null;
  try {
    const acl = decodeAcl(await getXattr(namespace, inode, name));
    return name === ACCESS_ACL ? aclWithMode(acl, inode.mode) : acl;
  } catch (error) {
    if (error instanceof FsError && error.code === "ENODATA") return null;
    throw error;
  }
}

/** The mode after `caller` has set this access ACL. As with chmod(2), only root and members of the group keep S_ISGID. */
export function modeAfterAcl({ mode, gid }: Pick<Inode, "mode" | "gid">, acl: Acl, caller: Caller): number {
  const keepsSetGid = (mode & SET_GID) === 0 || caller.uid === 0 || caller.isInGroup?.(gid) === true;
  return modeWithAcl(keepsSetGid ? mode : mode & ~SET_GID, acl);
}

/** Sets an ACL and the mode in one change; a null `acl` removes it. No change of the mode or owner may be pending. */
export async function storeAcl(namespace: NamespaceCache, inode: Inode, name: Name, acl: Acl | null, caller: Caller): Promise<void> {
  const isAccess = name === ACCESS_ACL;
  const value = acl === null || (isAccess && isMinimal(acl)) ? null : encodeAcl(acl);
  // Like a chown, it needs the present owner.
  const requireOwner = (): void => void allowedAfterOwnerChange(inode, { uid: inode.uid }, caller);
  await changeXattr(namespace, inode, caller.request ?? 0, name, value, requireOwner, (attributes, before) => {
    const after = (of: Name): Uint8Array | undefined => (of === name ? (value ?? undefined) : before.get(of));
    setAclSummary(attributes, summarizeAcls(after(ACCESS_ACL), after(DEFAULT_ACL) !== undefined));
    if (isAccess && acl !== null) attributes.mode = modeAfterAcl(attributes, acl, caller);
  });
}
