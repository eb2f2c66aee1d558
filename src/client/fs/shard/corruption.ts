/**
 * Handles records that were corrupted on the node's disk or altered by the node. Each affects only its own entry, region or attribute. An
 * entry with a corrupt name is listed under a placeholder name, so that it can be removed. A directory with corrupt attributes gets
 * placeholder attributes, so that its entries stay reachable.
 */
import type { FileId } from "#client/crypto/file-id.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import type { Logger } from "#common/log.ts";
import { readU32 } from "#common/protocol/codec/big-endian.ts";
import { INO_MAX } from "#common/protocol/limits.ts";
import { inodeOfKey, isAttrKey, isRegionKey, isXattrKey, NAME_HASH_BYTES, regionOfKey } from "#common/protocol/model/record-keys.ts";
import { FsError } from "../posix/errno.ts";
import type { Name } from "../posix/vfs.ts";
import { emptyAttributes, FileType, type InodeAttributes, RecordFormatError } from "../records/inode-record.ts";

/** Corrupt records that are remembered, so that each is logged once. At the limit the set is cleared. */
const LOGGED_MAX = 4_096;
/** A placeholder name is this prefix and the lost name's hash. Applications cannot create such names. */
const PLACEHOLDER_PREFIX = ".kiseki-damaged-";
const PLACEHOLDER_PATTERN = new RegExp(`^\\${PLACEHOLDER_PREFIX}[0-9a-f]{${2 * NAME_HASH_BYTES}}$`);
/** Placeholder inode numbers exist only in the client. A node reaches this range only after granting 10^12 numbers. */
const PLACEHOLDER_INO_MIN = INO_MAX - 2 ** 32;
const PRIVATE_DIRECTORY = 0o700;

/** Facts about an inode with corrupt attributes, taken from its directory entry or an earlier response. */
export interface KnownOfInode {
  /** The file type: the S_IFMT part of the mode. */
  readonly type: number;
  /** The inode number of its parent directory. */
  readonly parent: number;
  readonly fileId: FileId;
}

/** The name under which a corrupt entry is listed. */
export function placeholderName(hash: Uint8Array): Name {
  return PLACEHOLDER_PREFIX + hash.toHex();
}

/** The hash in a placeholder name; null for other names. */
export function hashOfPlaceholder(name: Name): Uint8Array | null {
  if (!name.startsWith(PLACEHOLDER_PREFIX) || !PLACEHOLDER_PATTERN.test(name)) return null;
  return Uint8Array.fromHex(name.slice(PLACEHOLDER_PREFIX.length));
}

/** An inode number for a corrupt entry, whose own cannot be trusted. */
export function placeholderNumber(hash: Uint8Array): number {
  return PLACEHOLDER_INO_MIN + readU32(hash, 0);
}

export function isPlaceholderNumber(number: number): boolean {
  return number >= PLACEHOLDER_INO_MIN;
}

/** Substitutes for corrupt attributes. They let a directory be entered; for other inodes only the type matters. */
export function placeholderAttributes({ type, parent, fileId }: KnownOfInode): InodeAttributes {
  const isDirectory = type === FileType.DIRECTORY;
  return { ...emptyAttributes(fileId, type | (isDirectory ? PRIVATE_DIRECTORY : 0), 0, 0), nlink: 1, parent: isDirectory ? parent : 0 };
}

/** Thrown to callers that need a corrupt record. It has no cause, because the record was already logged. */
export class CorruptionError extends FsError {
  constructor(what: string) {
    super("EIO", `${what} can't be read`);
  }
}

/** Logs each corrupt record once. */
export class CorruptionReport {
  readonly #namespace: string;
  readonly #log: Logger | null;
  readonly #logged = new Set<string>();

  constructor(namespace: string, log: Logger | null) {
    this.#namespace = namespace;
    this.#log = log;
  }

  /** Returns the result of `open` for the record under `key`; null if it is corrupt. */
  attempt<T>(key: Uint8Array, open: () => T): T | null {
    try {
      return open();
    } catch (error) {
      if (!(error instanceof IntegrityError || error instanceof RecordFormatError)) throw error;
      const record = key.toHex();
      if (this.#logged.has(record)) return null;
      if (this.#logged.size >= LOGGED_MAX) this.#logged.clear();
      this.#logged.add(record);
      const fields = { namespace: this.#namespace, record, cause: error.message };
      this.#log?.error(fields, `corrupt on the storage node: ${describeRecord(key)} can't be read`);
      return null;
    }
  }
}

function describeRecord(key: Uint8Array): string {
  const ino = inodeOfKey(key);
  if (isAttrKey(key)) return `the attributes of inode ${ino}`;
  if (isRegionKey(key)) return `region ${regionOfKey(key)} of inode ${ino}`;
  return isXattrKey(key) ? `an extended attribute of inode ${ino}` : `the name of an entry of directory ${ino}`;
}
