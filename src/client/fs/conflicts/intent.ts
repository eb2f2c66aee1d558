/** A refused batch, decoded from record operations into changes of inodes and names. Pure. */
import { byteText } from "#common/protocol/codec/byte-text.ts";
import type { Bump } from "#common/protocol/messages.ts";
import {
  inodeOfKey,
  isAttrKey,
  isInodePrefix,
  isRegionKey,
  KEY_KIND_DENTRY,
  KEY_KIND_INODE,
  KEY_KIND_ORPHAN,
} from "#common/protocol/model/record-keys.ts";
import type { Name } from "../posix/vfs.ts";
import { decodeDentry, decodeInode, FileType, type InodeAttributes } from "../records/inode-record.ts";
import type { Batch } from "../shard/batch.ts";
import { emptyChange, type FullChange, type PlainPut } from "../shard/change.ts";
import type { Origin } from "../shard/origin.ts";

/** A directory entry that the batch removes from an inode. */
export interface RemovedName {
  readonly dir: number;
  readonly key: Uint8Array;
  /** The inode that gets the name instead; 0: none. */
  replacement: number;
}

/** A directory entry that the batch adds to an inode. */
export interface AddedName {
  readonly name: Name;
  readonly dir: number;
  readonly number: number;
}

export class InodeIntent {
  readonly number: number;
  readonly origin: Origin | null;
  /** Whether every change of the inode in the batch is an O_APPEND write. */
  readonly isOnlyAppended: boolean;
  isCreated = false;
  isDeleted = false;
  /** The version of the inode's attributes on which the batch was built; null: the batch does not check it. */
  version: number | null = null;
  /** The attributes that the batch writes, or null if it writes none. */
  attributes: InodeAttributes | null = null;
  readonly regions = emptyChange();
  readonly xattrs = emptyChange();
  /** The record that keeps the inode while it is open and has no name. */
  orphanPut: PlainPut | null = null;
  readonly added: AddedName[] = [];
  readonly removed: RemovedName[] = [];

  constructor(number: number, batch: Batch) {
    this.number = number;
    this.origin = batch.origins.get(number) ?? null;
    this.isOnlyAppended = batch.change.isOnlyAppended(number);
  }

  get changesNames(): boolean {
    return this.added.length + this.removed.length > 0;
  }

  get changesContent(): boolean {
    if (this.attributes === null) return false;
    const base = this.origin?.attributes;
    return !isEmpty(this.regions) || (base !== undefined && isOtherContent(base, this.attributes));
  }

  /** Whether the inode is a regular file that applications can still reach by name. */
  get isNamedFile(): boolean {
    const { attributes } = this;
    return attributes !== null && (attributes.mode & FileType.MASK) === FileType.REGULAR && attributes.nlink > 0;
  }
}

export interface Intent {
  readonly inodes: ReadonlyMap<number, InodeIntent>;
  readonly origins: ReadonlyMap<number, Origin>;
  readonly recoveredDirectories: ReadonlySet<number>;
  readonly bumps: readonly Bump[];
  /** Keys of orphan records. */
  readonly orphanDeletes: readonly Uint8Array[];
}

export function isOtherContent(a: InodeAttributes, b: InodeAttributes): boolean {
  return a.generation !== b.generation || a.size !== b.size;
}

function isEmpty({ puts, deletes, deletePrefixes }: FullChange): boolean {
  return puts.length + deletes.length + deletePrefixes.length === 0;
}

/** Decodes a batch. `real` returns the node's version for a provisional one. */
export function intentOf(batch: Batch, real: (version: number) => number): Intent {
  const { checks, puts = [], deletes = [], deletePrefixes = [], bumps = [] } = batch.change.toChange();
  const inodes = new Map<number, InodeIntent>();
  const of = (number: number): InodeIntent => inodes.getOrInsertComputed(number, () => new InodeIntent(number, batch));
  const partOf = (key: Uint8Array): FullChange => of(inodeOfKey(key))[isRegionKey(key) ? "regions" : "xattrs"];
  const removed = new Map<string, RemovedName>();
  for (const [key, number] of batch.change.formerLinks()) {
    const name = { dir: inodeOfKey(key), key, replacement: 0 };
    removed.set(byteText(key), name);
    of(number).removed.push(name);
  }
  for (const put of puts) {
    const { key, link, plaintext } = put;
    if (key[0] === KEY_KIND_ORPHAN) of(link).orphanPut = put;
    else if (key[0] === KEY_KIND_DENTRY) {
      of(link).added.push({ name: decodeDentry(plaintext).name, dir: inodeOfKey(key), number: link });
      const replaced = removed.get(byteText(key));
      if (replaced !== undefined) replaced.replacement = link;
    } else if (isAttrKey(key)) of(inodeOfKey(key)).attributes = decodeInode(plaintext, put.fileId);
    else partOf(key).puts.push(put);
  }
  for (const key of deletes) if (key[0] === KEY_KIND_INODE) partOf(key).deletes.push(key);
  for (const prefix of deletePrefixes) {
    if (isInodePrefix(prefix)) of(inodeOfKey(prefix)).isDeleted = true;
    else partOf(prefix).deletePrefixes.push(prefix);
  }
  for (const check of checks) {
    if ((check.kind !== "absent" && check.kind !== "version") || !isAttrKey(check.key)) continue;
    const inode = inodes.get(inodeOfKey(check.key));
    if (inode === undefined) continue;
    if (check.kind === "version") inode.version = real(check.version);
    else inode.isCreated = inode.attributes !== null;
  }
  const { origins, recoveredDirectories } = batch;
  return { inodes, origins, recoveredDirectories, bumps, orphanDeletes: deletes.filter((key) => key[0] === KEY_KIND_ORPHAN) };
}
