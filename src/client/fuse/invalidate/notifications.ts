import { Errno } from "#client/fs/posix/errno.ts";
import type { Name, Offset } from "#client/fs/posix/vfs.ts";
import {
  FUSE_EXPIRE_ONLY,
  FUSE_NOTIFY_INVAL_ENTRY,
  FUSE_NOTIFY_INVAL_INODE,
  FUSE_NOTIFY_RESEND,
  FUSE_NOTIFY_STORE,
  fuse_notify_inval_entry_out,
  fuse_notify_inval_inode_out,
  fuse_notify_store_out,
  fuse_out_header,
} from "#ffi/libfuse3/kernel.ts";
import { putU64 } from "../wire/attributes.ts";
import { generationBits } from "../wire/node-ids.ts";

/** The longest notification: a name of 255 bytes with its NUL. */
export const MAX_NOTIFICATION_BYTES = fuse_out_header.SIZE + fuse_notify_inval_entry_out.SIZE + 256;

/** A negative offset in FUSE_NOTIFY_INVAL_INODE invalidates no pages (fuse_reverse_inval_inode() in the kernel's fs/fuse/inode.c). */
const NO_PAGES = -1n;

/** Encodes FUSE_NOTIFY_INVAL_INODE at `at`, for the attributes and the pages from `pagesFrom` on (null: none). Returns its length. */
export function putInvalidateInode(
  view: DataView,
  at: number,
  ino: number,
  generation: number,
  pagesFrom: Offset | null,
  bytes: Offset = 0,
): number {
  const length = fuse_out_header.SIZE + fuse_notify_inval_inode_out.SIZE;
  putHeader(view, at, length, FUSE_NOTIFY_INVAL_INODE);
  const body = at + fuse_out_header.SIZE;
  putNodeId(view, body + fuse_notify_inval_inode_out.ino, ino, generation);
  view.setBigInt64(body + fuse_notify_inval_inode_out.off, pagesFrom === null ? NO_PAGES : BigInt(pagesFrom), true);
  // Length 0: to the end of the file.
  putU64(view, body + fuse_notify_inval_inode_out.len, bytes);
  return length;
}

/** Encodes FUSE_NOTIFY_INVAL_ENTRY at `at`, which drops or only expires the dentry. Returns its length in bytes. */
export function putInvalidateEntry(view: DataView, at: number, parent: number, name: Name, expireOnly: boolean): number {
  const body = at + fuse_out_header.SIZE;
  const nameAt = body + fuse_notify_inval_entry_out.SIZE;
  const length = nameAt + name.length + 1 - at;
  putHeader(view, at, length, FUSE_NOTIFY_INVAL_ENTRY);
  putU64(view, body + fuse_notify_inval_entry_out.parent, parent);
  view.setUint32(body + fuse_notify_inval_entry_out.namelen, name.length, true);
  view.setUint32(body + fuse_notify_inval_entry_out.flags, expireOnly ? FUSE_EXPIRE_ONLY : 0, true);
  for (let i = 0; i < name.length; i++) view.setUint8(nameAt + i, name.charCodeAt(i));
  view.setUint8(nameAt + name.length, 0);
  return length;
}

/** Encodes FUSE_NOTIFY_STORE for the first `bytes` of a file. The data follows it. */
export function putStore(view: DataView, nodeId: number, bytes: number): void {
  const body = fuse_out_header.SIZE;
  putHeader(view, 0, body + fuse_notify_store_out.SIZE + bytes, FUSE_NOTIFY_STORE);
  putU64(view, body + fuse_notify_store_out.nodeid, nodeId);
  putU64(view, body + fuse_notify_store_out.offset, 0);
  view.setUint32(body + fuse_notify_store_out.size, bytes, true);
}

/**
 * Encodes a FUSE_NOTIFY_STORE of a file's last byte at `at`, and returns its length. The kernel first raises i_size, then locks the page and
 * copies the byte (fuse_notify_store()). notifier-worker.ts makes that copy fail, so no page changes. An empty store would not raise the size.
 */
export function putSize(view: DataView, at: number, ino: number, generation: number, size: bigint): number {
  const length = fuse_out_header.SIZE + fuse_notify_store_out.SIZE + 1;
  putHeader(view, at, length, FUSE_NOTIFY_STORE);
  const body = at + fuse_out_header.SIZE;
  putNodeId(view, body + fuse_notify_store_out.nodeid, ino, generation);
  putU64(view, body + fuse_notify_store_out.offset, size - 1n);
  // The 64-bit store also zeroes the padding.
  putU64(view, body + fuse_notify_store_out.size, 1);
  return length;
}

function putNodeId(view: DataView, at: number, ino: number, generation: number): void {
  putU64(view, at, ino);
  view.setUint32(at + 4, view.getUint32(at + 4, true) + generationBits(generation), true);
}

/** Asks the kernel to resend all requests that were read but have no reply (Linux 6.9 and later; EINVAL before). */
export function resendNotification(): Uint8Array {
  const bytes = new Uint8Array(fuse_out_header.SIZE);
  putHeader(new DataView(bytes.buffer), 0, bytes.length, FUSE_NOTIFY_RESEND);
  return bytes;
}

/** An EIO reply to a request that another process had read, for kernels that cannot resend it. */
export function failedResponse(unique: number): Uint8Array {
  const bytes = new Uint8Array(fuse_out_header.SIZE);
  const view = new DataView(bytes.buffer);
  putHeader(view, 0, bytes.length, -Errno.EIO);
  putU64(view, fuse_out_header.unique, unique);
  return bytes;
}

/** A notification has a reply's header, with `unique` 0 and its code in the error field. */
function putHeader(view: DataView, at: number, length: number, code: number): void {
  view.setUint32(at + fuse_out_header.len, length, true);
  view.setInt32(at + fuse_out_header.error, code, true);
  putU64(view, at + fuse_out_header.unique, 0);
}
