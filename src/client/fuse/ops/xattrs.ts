import { WRITE_PROOF_XATTR } from "#client/control/user-commands.ts";
import { isAclName } from "#client/fs/posix/acl.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { FUSE_COMPAT_SETXATTR_IN_SIZE, fuse_setxattr_in } from "#ffi/libfuse3/kernel.ts";
import { BODY, knownId, type RequestReader } from "../wire/requests.ts";

/** The result of getxattr(2) or listxattr(2): the size for a size query, else the bytes. */
export type XattrReply = number | Uint8Array;

/** The supported xattr namespaces. */
const PREFIXES = ["user.", "trusted.", "security."];

/** Returns the name. Throws FsError EOPNOTSUPP for other namespaces and for ACLs that the kernel would not enforce, and EINVAL for a bare prefix. */
export function checkXattrName(name: Name, hasAcls: boolean): Name {
  if (hasAcls && isAclName(name)) return name;
  const prefix = PREFIXES.find((candidate) => name.startsWith(candidate));
  if (prefix === undefined) throw new FsError("EOPNOTSUPP");
  if (name.length === prefix.length) throw new FsError("EINVAL");
  return name;
}

/**
 * Checks the name of an attribute that is read, like checkXattrName. Without the option acl, no file has an ACL (ENODATA). A stacked FUSE
 * filesystem passes the error on to the kernel's permission check, which would fail on EOPNOTSUPP.
 */
export function checkNameToRead(name: Name, hasAcls: boolean): Name {
  if (!hasAcls && isAclName(name)) throw new FsError("ENODATA");
  return checkXattrName(name, hasAcls);
}

/**
 * Whether a SETXATTR has the long form of FUSE_SETXATTR_EXT. An earlier release may have negotiated the connection, so the request's length
 * decides: in the short form, only the name lies between the struct and the value.
 */
export function isExtendedSetxattr(request: RequestReader): boolean {
  return request.endOfString(BODY + FUSE_COMPAT_SETXATTR_IN_SIZE) + 1 + request.u32(BODY + fuse_setxattr_in.size) !== request.length;
}

/** Where the name of a SETXATTR starts. */
export function setxattrNameAt(request: RequestReader): number {
  return BODY + (isExtendedSetxattr(request) ? fuse_setxattr_in.SIZE : FUSE_COMPAT_SETXATTR_IN_SIZE);
}

/** Whether a SETXATTR only proves write access. */
export function isWriteProof(request: RequestReader): boolean {
  return request.name(setxattrNameAt(request)) === WRITE_PROOF_XATTR;
}

/** The value of a SETXATTR, in the request's memory. */
export function setxattrValue(request: RequestReader): Uint8Array {
  return request.data(request.endOfString(setxattrNameAt(request)) + 1, request.u32(BODY + fuse_setxattr_in.size));
}

/** The reply with a value. `size`: the caller's buffer size, or 0 for a size query. Throws FsError ERANGE if the value is larger. */
export function valueReply(value: Uint8Array, size: number): XattrReply {
  if (size === 0) return value.length;
  if (value.length > size) throw new FsError("ERANGE");
  return value;
}

/** The names, each with its NUL. trusted.* is shown to root only, as other filesystems do (xattr(7)). */
export function listReply(names: readonly Name[], size: number, uid: number, pid: number, hasAcls: boolean): XattrReply {
  const shown = names.filter((name) => (isAclName(name) ? hasAcls : !name.startsWith("trusted.") || knownId(uid, pid, "Uid") === 0));
  const list = Buffer.from(shown.map((name) => `${name}\0`).join(""), "latin1");
  return valueReply(list, size);
}
