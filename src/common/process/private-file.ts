/** The rule for files that hold a secret. */
import { getxattr } from "#ffi/libc/xattr.ts";

const MODE_GROUP = 0o070;
const MODE_OTHERS = 0o007;
/** An ACL is a header, and then entries of tag u16, permissions u16 and id u32 (linux/posix_acl_xattr.h). */
const ACL_HEADER_BYTES = 4;
const ACL_ENTRY_BYTES = 8;
/** A private file's ACL has five entries, so a much longer one need not be read. */
const ACL_MAX_BYTES = 1_024;
/** The ACL tags of linux/posix_acl.h. */
const ACL_USER_OBJ = 0x01;
const ACL_USER = 0x02;
const ACL_MASK = 0x10;

/**
 * Whether only the file's owner and this process's user can access it. `file` is a path or a descriptor, and `mode` its st_mode.
 * systemd gives a service its credentials through an ACL, whose mask the mode shows as permissions of the group.
 */
export function isPrivateFile(file: string | number, mode: number): boolean {
  if ((mode & MODE_OTHERS) !== 0) return false;
  if ((mode & MODE_GROUP) === 0) return true;
  const acl = Buffer.alloc(ACL_MAX_BYTES);
  const bytes = getxattr(Buffer.from(typeof file === "number" ? `/proc/self/fd/${file}` : file), "system.posix_acl_access", acl);
  for (let at = ACL_HEADER_BYTES; at < bytes; at += ACL_ENTRY_BYTES) {
    const [tag, permissions, id] = [acl.readUInt16LE(at), acl.readUInt16LE(at + 2), acl.readUInt32LE(at + 4)];
    const isOwn = tag === ACL_USER_OBJ || (tag === ACL_USER && id === process.geteuid?.());
    if (permissions !== 0 && tag !== ACL_MASK && !isOwn) return false;
  }
  return bytes > ACL_HEADER_BYTES;
}
