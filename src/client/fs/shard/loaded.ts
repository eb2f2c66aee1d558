/** Decrypted records, and the order of a directory's entries. */
import type { FileId } from "#client/crypto/file-id.ts";
import { readU32 } from "#common/protocol/codec/big-endian.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import type { Counters } from "#common/protocol/messages.ts";
import type { Name } from "../posix/vfs.ts";
import type { StoredMap } from "../records/composition.ts";
import type { InodeAttributes } from "../records/inode-record.ts";

/** A stored region: its record's version, the generation that wrote it, and its map. Both numbers are 0 if there is no record. */
export interface StoredRegion {
  version: number;
  generation: number;
  map: StoredMap;
}

/** Identifies an inode in a request. The number alone could refer to another file. */
export interface FileRef {
  readonly number: number;
  readonly fileId: FileId;
}

/** An inode decrypted from a response. */
export interface LoadedInode {
  /** `attributes` are placeholders. `version` is 0 if the record is missing. */
  isCorrupt: boolean;
  number: number;
  version: number;
  attributes: InodeAttributes;
  counters: Counters | null;
  region0: StoredRegion | null;
  leased: boolean;
  /** The inode to delete with the placeholder of a corrupt entry. Its own attributes confirm that this is its only name. */
  deletedWithEntry?: { readonly number: number; readonly version: number } | null;
}

/** A file's inode, with some of its regions by number. These may be newer than the inode. */
export interface LoadedFile {
  readonly loaded: LoadedInode;
  readonly regions: ReadonlyMap<number, StoredRegion>;
}

/** Extended attributes of an inode; values as stored. */
export interface Xattrs {
  readonly found: ReadonlyMap<Name, Uint8Array>;
  /** Record keys (hexadecimal) of the corrupt ones. */
  readonly corrupt: ReadonlySet<string>;
  /** The memory of `found`, by xattrBytes. */
  readonly bytes: number;
}

/** The memory of a cached extended attribute, apart from its name and value. */
const XATTR_OVERHEAD_BYTES = 150;

export function xattrBytes(name: Name, value: Uint8Array | null | undefined): number {
  return value == null ? 0 : XATTR_OVERHEAD_BYTES + name.length + value.length;
}

export function xattrsOf(found: Xattrs["found"], corrupt: Xattrs["corrupt"] = new Set()): Xattrs {
  return { found, corrupt, bytes: found.entries().reduce((sum, [name, value]) => sum + xattrBytes(name, value), 0) };
}

export interface LoadedDentry {
  name: Name;
  number: number;
  fileId: FileId;
  type: number;
  version: number;
  /** `name` is a placeholder (corruption.ts). */
  isCorrupt: boolean;
  /** Position in the directory's order: the first 52 bits of the name hash, moved above ".", ".." and the start. */
  cookie: number;
}

export interface LoadedEntry {
  dentry: LoadedDentry;
  inode: LoadedInode | null;
}

/** Lower offsets are reserved for the start of a directory, "." and "..". */
export const COOKIE_MIN = 3;
/** Cookies are spread evenly below this. */
export const COOKIE_END = 2 ** 52;

/** The cookie of a 16-byte name hash. */
export function cookieOf(hash: Uint8Array): number {
  return Math.max(COOKIE_MIN, readU32(hash, 0) * 2 ** 20 + (readU32(hash, 4) >>> 12));
}

/** The greatest hash with this cookie. A listing after it resumes at the next cookie. */
export function hashAfterCookie(cookie: number): Uint8Array {
  const hash = new Uint8Array(16).fill(0xff);
  const view = new DataView(hash.buffer);
  view.setUint32(0, Math.floor(cookie / 2 ** 20));
  view.setUint32(4, ((cookie % 2 ** 20) * 2 ** 12 + 0xfff) >>> 0);
  return hash;
}

/** A name hash in the form of InodeAttributes.nameSum. */
export function hashText(hash: Uint8Array): string {
  return byteText(hash);
}

/** The decrypted record of an inode, without a lease. */
export type VersionedAttributes = Pick<LoadedInode, "version" | "attributes">;
