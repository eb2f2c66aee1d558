/** A mount can be flushed through any of its files, because a bind mount or an overlay hides the root whose fsync would do that. */

/**
 * Reading this extended attribute has the effect and the errors of an fsync of the mount's root. Every file has it, none lists it, and its
 * value is empty. For a name in `user`, the kernel requires read permission, as it does to open a file for an fsync.
 */
export const FLUSH_XATTR = "user.kiseki.flush";
