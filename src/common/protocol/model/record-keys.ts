/**
 * The keys of a shard. An inode's records are adjacent, so one range reads or deletes them. Integers are big-endian, so byte order is
 * numeric order.
 *
 *     0x01 ino:8 0x00            inode record (encrypted attributes; symlink target)
 *     0x01 ino:8 0x01            reserved: the directory's counters (cleartext on the node, see ../messages.ts Counters)
 *     0x01 ino:8 0x02 region:8   extents of one 64 MiB region of the file, with small data inline
 *     0x01 ino:8 0x03 hash:16    one extended attribute
 *     0x01 ino:8 0x04            no record: a mount's report of its buffered changes is encrypted for this key
 *     0x02 parent:8 hash:16      dentry; its cleartext `link` is the inode that it names
 *     0x03 session:16 ino:8      a session's deleted open inode, which is also its `link`; removed when the session ends
 *                                (with NODE_SESSION_ID: when no mount has it open, see node/open-files)
 *     0x04                       no record: a snapshot command in the node's log (node/metadata/history/commands.ts)
 */
import { readU64, writeU64 } from "../codec/big-endian.ts";
import { SESSION_ID_BYTES } from "../limits.ts";

export const KEY_KIND_INODE = 0x01;
export const KEY_KIND_DENTRY = 0x02;
/** An inode's key consists of the kind, the inode number and the sub key. */
const INODE_KEY_BYTES = 10;
const REGION_KEY_BYTES = INODE_KEY_BYTES + 8;
export const KEY_KIND_ORPHAN = 0x03;
export const KEY_KIND_SNAPSHOT = 0x04;

/** The node commits its own deltas under this session id; clients' ids are random. */
export const NODE_SESSION_ID = new Uint8Array(SESSION_ID_BYTES);

export const INODE_SUB_ATTR = 0x00;
const INODE_SUB_REGION = 0x02;
const INODE_SUB_XATTR = 0x03;
const INODE_SUB_REPORT = 0x04;

/** Bytes of a name hash in a key: HMAC-SHA256 cut to 128 bits. */
export const NAME_HASH_BYTES = 16;
const DENTRY_KEY_BYTES = 1 + 8 + NAME_HASH_BYTES;

/** The prefix that all records of one inode share (9 bytes). */
export function inodePrefix(ino: number): Uint8Array {
  const key = new Uint8Array(9);
  key[0] = KEY_KIND_INODE;
  writeU64(key, 1, ino);
  return key;
}

/** Key of the encrypted attributes of `ino`. */
export function inodeKey(ino: number): Uint8Array {
  const key = new Uint8Array(10);
  key[0] = KEY_KIND_INODE;
  writeU64(key, 1, ino);
  key[9] = INODE_SUB_ATTR;
  return key;
}

export function reportKey(ino: number): Uint8Array {
  return inodeKey(ino).fill(INODE_SUB_REPORT, INODE_KEY_BYTES - 1);
}

/** Key of the extents of 64 MiB region number `region` of file `ino`. */
export function regionKey(ino: number, region: number): Uint8Array {
  const key = new Uint8Array(REGION_KEY_BYTES);
  key[0] = KEY_KIND_INODE;
  writeU64(key, 1, ino);
  key[9] = INODE_SUB_REGION;
  writeU64(key, 10, region);
  return key;
}

/** The prefix of all regions of `ino` (10 bytes). */
export function regionPrefix(ino: number): Uint8Array {
  const key = inodeKey(ino);
  key[9] = INODE_SUB_REGION;
  return key;
}

/** The region number in a key made by `regionKey`. */
export function regionOfKey(key: Uint8Array): number {
  return readU64(key, 10);
}

/** Whether a key is that of an inode's attributes. */
export function isAttrKey(key: Uint8Array): boolean {
  return key.length === INODE_KEY_BYTES && key[0] === KEY_KIND_INODE && key[INODE_KEY_BYTES - 1] === INODE_SUB_ATTR;
}

/** Whether a prefix covers all records of one inode, so that deleting it deletes the inode. */
export function isInodePrefix(prefix: Uint8Array): boolean {
  return prefix.length === INODE_KEY_BYTES - 1 && prefix[0] === KEY_KIND_INODE;
}

/** Whether `key` is one that `regionKey` makes: only records under these refer to chunks. */
export function isRegionKey(key: Uint8Array): boolean {
  return key[0] === KEY_KIND_INODE && key[9] === INODE_SUB_REGION;
}

/** Whether `key` is one that `xattrKey` makes. */
export function isXattrKey(key: Uint8Array): boolean {
  return key[0] === KEY_KIND_INODE && key[9] === INODE_SUB_XATTR;
}

/** Whether one of this file's functions can have made the key. No such key is a prefix of another. */
export function isFileRecordKey(key: Uint8Array): boolean {
  if (isRegionKey(key)) return key.length === REGION_KEY_BYTES;
  if (isXattrKey(key)) return key.length === INODE_KEY_BYTES + NAME_HASH_BYTES;
  if (key[0] === KEY_KIND_DENTRY) return key.length === DENTRY_KEY_BYTES;
  return isAttrKey(key) || inodeOfOrphanKey(key) !== 0;
}

/** Key of one extended attribute; `nameHash` has 16 bytes. */
export function xattrKey(ino: number, nameHash: Uint8Array): Uint8Array {
  const key = new Uint8Array(10 + NAME_HASH_BYTES);
  key[0] = KEY_KIND_INODE;
  writeU64(key, 1, ino);
  key[9] = INODE_SUB_XATTR;
  key.set(nameHash, 10);
  return key;
}

/** The prefix of all extended attributes of `ino` (10 bytes). */
export function xattrPrefix(ino: number): Uint8Array {
  const key = inodeKey(ino);
  key[9] = INODE_SUB_XATTR;
  return key;
}

/** Key of the entry of directory `parent` whose name hashes to `nameHash` (16 bytes). */
export function dentryKey(parent: number, nameHash: Uint8Array): Uint8Array {
  const key = new Uint8Array(DENTRY_KEY_BYTES);
  key[0] = KEY_KIND_DENTRY;
  writeU64(key, 1, parent);
  key.set(nameHash, 9);
  return key;
}

/** The prefix of all entries of directory `parent` (9 bytes). */
export function dentryPrefix(parent: number): Uint8Array {
  const key = new Uint8Array(9);
  key[0] = KEY_KIND_DENTRY;
  writeU64(key, 1, parent);
  return key;
}

/** Key of a deleted-but-open inode of a session. */
export function orphanKey(sessionId: Uint8Array, ino: number): Uint8Array {
  const key = new Uint8Array(1 + SESSION_ID_BYTES + 8);
  key[0] = KEY_KIND_ORPHAN;
  key.set(sessionId, 1);
  writeU64(key, 1 + SESSION_ID_BYTES, ino);
  return key;
}

/** The inode of a key made by `orphanKey`; 0 for any other key. */
export function inodeOfOrphanKey(key: Uint8Array): number {
  return key[0] === KEY_KIND_ORPHAN && key.length === 1 + SESSION_ID_BYTES + 8 ? readU64(key, 1 + SESSION_ID_BYTES) : 0;
}

/** The prefix of all deleted-but-open inodes of a session. */
export function orphanPrefix(sessionId: Uint8Array): Uint8Array {
  const key = new Uint8Array(1 + SESSION_ID_BYTES);
  key[0] = KEY_KIND_ORPHAN;
  key.set(sessionId, 1);
  return key;
}

/** The inode (or, for a dentry, the directory) that a key belongs to; 0 for keys of another kind. Leases are kept per this number. */
export function inodeOfKey(key: Uint8Array): number {
  return (key[0] === KEY_KIND_INODE || key[0] === KEY_KIND_DENTRY) && key.length >= 9 ? readU64(key, 1) : 0;
}

/** The smallest key above every key that starts with `prefix`, or null when there is none (all bytes 0xff). */
export function prefixEnd(prefix: Uint8Array): Uint8Array | null {
  // The constructor copies: slice() of a Buffer would be a view, and the prefix would change with it.
  const end = new Uint8Array(prefix);
  for (let i = end.length - 1; i >= 0; i--) {
    const byte = end[i] as number;
    if (byte < 0xff) {
      end[i] = byte + 1;
      return end.subarray(0, i + 1);
    }
  }
  return null;
}
