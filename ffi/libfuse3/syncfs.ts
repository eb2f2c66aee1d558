/** What sync(2) needs of linux/fuse.h, as of protocol 7.47 (Linux 7.4): names as in the header, offsets in bytes. */

/** The opcode that sync(2) and syncfs(2) send (protocol 7.34). Its reply has no body. */
export const FUSE_SYNCFS = 50;
/** Bit 44 of the flags, within their second word. Drafts of the feature had bit 43, which is now FUSE_HAS_IO_URING_BUFPOOL. */
export const FUSE_HAS_SYNCFS_FLAGS2 = 1 << 12;
/** Bit 42 (protocol 7.43): the kernel aborts the connection when a request is older than `request_timeout`. */
export const FUSE_REQUEST_TIMEOUT_FLAGS2 = 1 << 10;
/** The offset of that timeout, a uint16 of seconds, in fuse_init_out. */
export const fuse_init_out_timeout = { request_timeout: 40 } as const;
