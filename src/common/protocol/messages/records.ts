/**
 * Reads of a shard's records, and the leases and open files that go with them. The tuples of which a response has thousands, and their
 * scalars, are plain functions that call each other directly: declared as structs, they make a listing a quarter slower.
 */
import {
  bytes,
  type Codec,
  checkBytes,
  checkInteger,
  count,
  flag,
  integer,
  list,
  nullable,
  operation,
  optional,
  signed,
  struct,
  type TypeOf,
  tuple,
} from "../codec/fields.ts";
import {
  COMMIT_ITEMS_MAX,
  GET_KEYS_MAX,
  INO_GRANT_MAX,
  INO_MAX,
  NAMESPACES_MAX,
  OPEN_FILES_DECLARED_MAX,
  RECORD_KEY_MAX_BYTES,
  RECORD_MAX_BYTES,
  RESPONSE_RECORDS_MAX,
} from "../limits.ts";
import { NAME_HASH_BYTES } from "../model/record-keys.ts";
import { inode, namespace, someInodes } from "./common.ts";

export function key(value: unknown, what: string): Uint8Array {
  return checkBytes(value, 1, RECORD_KEY_MAX_BYTES, what);
}

export function link(value: unknown, what: string): number {
  return checkInteger(value, 0, INO_MAX, what);
}

export function recordValue(value: unknown, what: string): Uint8Array {
  return checkBytes(value, 0, RECORD_MAX_BYTES, what);
}

export const nsec = integer(0, 999_999_999);
function nameHash(value: unknown, what: string): Uint8Array {
  return checkBytes(value, NAME_HASH_BYTES, NAME_HASH_BYTES, what);
}

/** A name hash, or nothing. */
const position = (value: unknown, what: string): Uint8Array =>
  value instanceof Uint8Array && value.length === 0 ? value : nameHash(value, what);
/** A record key, or nothing. */
const bound = bytes(0, RECORD_KEY_MAX_BYTES);
const limit = integer(1, RESPONSE_RECORDS_MAX);
const grantedInos = integer(1, INO_GRANT_MAX);

/** One record of a shard. `version` is the sequence number of the delta that wrote it. */
export interface StoredRecord {
  version: number;
  /** A clear inode number that the node may follow (dentry -> inode), or 0. */
  link: number;
  value: Uint8Array;
}

function encodeRecord(r: StoredRecord): unknown[] {
  return [count(r.version, "version"), link(r.link, "link"), recordValue(r.value, "value")];
}

function decodeRecord(input: unknown): StoredRecord {
  const t = tuple(input, 3, "record");
  return { version: count(t[0], "version"), link: link(t[1], "link"), value: recordValue(t[2], "value") };
}

export const recordOrNull = nullable({ encode: encodeRecord, decode: decodeRecord });

export const counters = struct({
  /** Sum of bumps: subdirectories. A directory's nlink is 2 + links. */
  links: signed,
  /** Sum of bumps: entries. */
  entries: signed,
  /** Greatest time given in a bump: ns since the epoch, in two parts because it exceeds 2^53. */
  mtimeSec: signed,
  mtimeNsec: nsec,
  /** Number of deltas that have bumped it; tells a client whether it has missed one. */
  bumps: count,
});
/** A directory's counters, kept by the node in clear because changes to them must commute. Zero where never bumped. */
export type Counters = TypeOf<typeof counters>;

/** An inode in a response. `attr` null: no such inode. `region0` null: absent, too large, or not requested. */
export interface InodeBundle {
  ino: number;
  attr: StoredRecord | null;
  counters: Counters | null;
  region0: StoredRecord | null;
  /** The session has a lease, which the node recalls before it acknowledges another session's change. */
  leased: boolean;
}

function encodeBundle(i: InodeBundle): unknown[] {
  return [
    inode(i.ino, "ino"),
    i.attr === null ? null : encodeRecord(i.attr),
    i.counters === null ? null : counters.encode(i.counters, "counters"),
    i.region0 === null ? null : encodeRecord(i.region0),
    flag(i.leased, "leased"),
  ];
}

function decodeBundle(input: unknown): InodeBundle {
  const t = tuple(input, 5, "inode");
  return {
    ino: inode(t[0], "ino"),
    attr: t[1] === null ? null : decodeRecord(t[1]),
    counters: t[2] === null ? null : counters.decode(t[2], "counters"),
    region0: t[3] === null ? null : decodeRecord(t[3]),
    leased: flag(t[4], "leased"),
  };
}

export const bundle = { encode: encodeBundle, decode: decodeBundle };

const want = struct({
  lease: flag,
  /** Return region 0 if its value has at most this many bytes; 0: never. */
  region0MaxBytes: integer(0, RECORD_MAX_BYTES),
});
/** The parts of an inode to return. */
export type InodeWant = TypeOf<typeof want>;

export interface ListEntry {
  /** The 16-byte name hash: the position in the directory's order. */
  hash: Uint8Array;
  dentry: StoredRecord;
  /** The entry's inode, or null where `inodes` was not asked for. */
  inode: InodeBundle | null;
}

const entry: Codec<ListEntry> = {
  encode: (e) => [nameHash(e.hash, "hash"), encodeRecord(e.dentry), e.inode === null ? null : encodeBundle(e.inode)],
  decode(input, what) {
    const t = tuple(input, 3, what);
    return { hash: nameHash(t[0], "hash"), dentry: decodeRecord(t[1]), inode: t[2] === null ? null : decodeBundle(t[2]) };
  },
};

const keyedRecord: Codec<{ key: Uint8Array; record: StoredRecord }> = {
  encode: (r) => [key(r.key, "key"), encodeRecord(r.record)],
  decode(input, what) {
    const t = tuple(input, 2, what);
    return { key: key(t[0], "key"), record: decodeRecord(t[1]) };
  },
};

export const RECORD_OPS = {
  inoGrant: operation(30, { ns: namespace, count: grantedInos }, { first: inode, count: grantedInos }),
  get: operation(31, { ns: namespace, keys: list(key, GET_KEYS_MAX) }, { records: list(recordOrNull, RESPONSE_RECORDS_MAX) }),
  inode: operation(32, { ns: namespace, ino: inode, want }, { inode: bundle }),
  /** One round trip from a name to the inode. `inode` is null when there is no such entry. */
  lookup: operation(
    33,
    { ns: namespace, key, want, leaseParent: flag },
    { dentry: recordOrNull, inode: nullable(bundle), parentLeased: flag },
  ),
  /**
   * Entries of a directory in hash order, those with hash > after (empty: from the start). The ascending hashes in
   * `only` select the entries instead.
   */
  list: operation(
    34,
    { ns: namespace, dir: inode, after: position, limit, inodes: flag, want, leaseDir: flag, only: optional(list(nameHash, GET_KEYS_MAX)) },
    { entries: list(entry, RESPONSE_RECORDS_MAX), more: flag, counters, dirLeased: flag },
  ),
  /** Records with from <= key < to (empty `to`: no end), in key order. */
  range: operation(35, { ns: namespace, from: bound, to: bound, limit }, { records: list(keyedRecord, RESPONSE_RECORDS_MAX), more: flag }),
  leaseRelease: operation(40, someInodes, {}),
  /**
   * Node to client: another session's commit ended these leases. The client responds after it has invalidated its caches. With
   * `keepsLeases`, only exclusive leases end: the client flushes its batches and keeps caching the inodes. With `isReclaim`,
   * nothing has changed: the client may lease its open files again, and keep their pages. With `accessed`, the leases remain: it has
   * the new record of each inode, and the client invalidates only those in which more than the atime has changed.
   */
  recall: operation(
    41,
    {
      ...someInodes,
      keepsLeases: flag,
      isReclaim: optional(flag),
      accessed: optional(list({ encode: encodeRecord, decode: decodeRecord }, COMMIT_ITEMS_MAX)),
    },
    {},
  ),
  /** The session has these files open: a deletion by another session keeps their records until fileRelease, or the end of this session. */
  fileHold: operation(120, someInodes, {}),
  fileRelease: operation(121, someInodes, {}),
  /**
   * After each new connection, this request acts as fileHold for all open files. From then on the session sends fileHold before it
   * acknowledges the recall of an open file.
   */
  fileDeclare: operation(122, { files: list(struct({ ns: namespace, inos: list(inode, OPEN_FILES_DECLARED_MAX) }), NAMESPACES_MAX) }, {}),
};
