/** Decrypts the records in a node's responses, checks their consistency, and substitutes placeholders for corrupt ones. */
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { carriedFileId, openRecord } from "#client/crypto/record-seal.ts";
import type { InodeBundle, StoredRecord } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, regionKey, regionOfKey } from "#common/protocol/model/record-keys.ts";
import type { FsError } from "../posix/errno.ts";
import { decodeRegion } from "../records/composition.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { decodeDentry, decodeInode, FileType, type InodeAttributes, regionFits } from "../records/inode-record.ts";
import {
  CorruptionError,
  type CorruptionReport,
  type KnownOfInode,
  placeholderAttributes,
  placeholderName,
  placeholderNumber,
} from "./corruption.ts";
import {
  cookieOf,
  type FileRef,
  hashText,
  type LoadedDentry,
  type LoadedEntry,
  type LoadedInode,
  type StoredRegion,
  type VersionedAttributes,
} from "./loaded.ts";
import type { RecallLog } from "./recall-log.ts";
import { RefusedAttributes } from "./refused-attributes.ts";

/** The parts of ShardClient that the decoder uses. */
interface DecoderContext {
  readonly keys: NamespaceKeys;
  readonly corruption: CorruptionReport;
  readonly recalls: RecallLog;
  isStaged(number: number): boolean;
  rejectResponse(number: number, what: string): FsError;
}

/** In all methods `askedAt` is RecallLog.now at the time of the request. They throw FsError EIO for an invalid response. */
export class ResponseDecoder {
  readonly refused = new RefusedAttributes();
  readonly #shard: DecoderContext;

  constructor(shard: DecoderContext) {
    this.#shard = shard;
  }

  /** Decrypts an inode. Returns null if there is no such inode. `known` supplies placeholders for corrupt attributes. */
  inode(bundle: InodeBundle, askedAt: number, known: KnownOfInode): LoadedInode | null {
    const { ino, attr, counters, region0 } = bundle;
    if (attr === null) return null;
    if (this.refused.take(ino, attr.value)) throw this.#shard.rejectResponse(ino, "the node has applied a change that it refused");
    const { version } = attr;
    const key = inodeKey(ino);
    const attributes = this.#shard.corruption.attempt(key, () => this.#openAttributes(key, attr));
    if (attributes === null) {
      return { number: ino, version, isCorrupt: true, attributes: placeholderAttributes(known), counters, region0: null, leased: false };
    }
    const leased = bundle.leased && this.#shard.recalls.allows(ino, askedAt);
    const first = region0 && this.regionOrNull({ number: ino, fileId: attributes.fileId }, regionKey(ino, 0), region0);
    // The node reads both atomically.
    if (first !== null && !regionFits(attributes, 0, first.generation))
      throw this.#shard.rejectResponse(ino, "extent map of region 0 does not match the inode's generation");
    return { number: ino, version, isCorrupt: false, attributes, counters, region0: first, leased };
  }

  /** Decrypts an inode's record alone. Returns null if it is absent or corrupt. */
  attributes(number: number, record: StoredRecord | null): VersionedAttributes | null {
    const key = inodeKey(number);
    const attributes = record && this.#shard.corruption.attempt(key, () => this.#openAttributes(key, record));
    return record && attributes && { version: record.version, attributes };
  }

  #openAttributes(key: Uint8Array, attr: StoredRecord): InodeAttributes {
    const fileId = carriedFileId(attr.value);
    return decodeInode(openRecord(this.#shard.keys, key, attr.link, fileId, attr.value), fileId);
  }

  entry(dir: FileRef, hash: Uint8Array, record: StoredRecord, bundle: InodeBundle | null, askedAt: number): LoadedEntry {
    const { number: parent } = dir;
    const key = dentryKey(parent, hash);
    const dentry = this.#shard.corruption.attempt(key, () => this.#openDentry(dir, key, hash, record));
    if (dentry === null) return this.#placeholder(parent, hash, record.version, bundle, askedAt);
    const inode = bundle && this.inode(bundle, askedAt, { type: dentry.type, parent, fileId: dentry.fileId });
    if (inode === null || inode.isCorrupt) return { dentry, inode };
    if (inode.attributes.fileId !== dentry.fileId)
      throw this.#shard.rejectResponse(record.link, "file id does not match its directory entry");
    if (!this.#isNamedBy(inode, dentry, hash))
      throw this.#shard.rejectResponse(record.link, `inode does not match its entry in directory ${parent}`);
    // One string for both saves memory, and each lookup then compares two addresses.
    dentry.fileId = inode.attributes.fileId;
    return { dentry, inode };
  }

  /** The placeholder for a corrupt entry. Its inode is trusted only if that inode's attributes confirm this as its only name. */
  #placeholder(parent: number, hash: Uint8Array, version: number, bundle: InodeBundle | null, askedAt: number): LoadedEntry {
    const nothing = { type: FileType.REGULAR, parent, fileId: "" };
    const own = { name: placeholderName(hash), version, cookie: cookieOf(hash), isCorrupt: true };
    const inode = bundle && this.inode(bundle, askedAt, nothing);
    let deletedWithEntry: LoadedInode["deletedWithEntry"] = null;
    if (inode !== null && !inode.isCorrupt && inode.attributes.nlink === 1 && inode.attributes.nameSum === hashText(hash)) {
      const { number, attributes } = inode;
      const { fileId, mode } = attributes;
      const type = mode & FileType.MASK;
      // A directory stays reachable, so that its entries can be saved. A file is deleted with its name.
      if (type === FileType.DIRECTORY) return { dentry: { ...own, type, number, fileId }, inode };
      deletedWithEntry = { number, version: inode.version };
    }
    const number = placeholderNumber(hash);
    const rest = { counters: null, region0: null, leased: false, deletedWithEntry };
    return {
      dentry: { ...own, ...nothing, number },
      inode: { number, version: 0, isCorrupt: true, attributes: placeholderAttributes(nothing), ...rest },
    };
  }

  /** Whether an inode's attributes agree with its entry. Both are read atomically, unless one comes from a snapshot. */
  #isNamedBy({ number, attributes }: LoadedInode, dentry: LoadedDentry, hash: Uint8Array): boolean {
    if ((attributes.mode & FileType.MASK) !== dentry.type) return false;
    if (attributes.nlink !== 1 || this.#shard.isStaged(number)) return true;
    return attributes.nameSum === hashText(hash);
  }

  #openDentry(dir: FileRef, key: Uint8Array, hash: Uint8Array, record: StoredRecord): LoadedDentry {
    const { name, type, fileId } = decodeDentry(openRecord(this.#shard.keys, key, record.link, dir.fileId, record.value));
    return { name, type, fileId, number: record.link, version: record.version, isCorrupt: false, cookie: cookieOf(hash) };
  }

  /** @throws FsError EIO */
  region(file: FileRef, key: Uint8Array, record: StoredRecord | null): StoredRegion {
    const region = this.regionOrNull(file, key, record);
    if (region === null) throw new CorruptionError(`region ${regionOfKey(key)} of inode ${file.number}`);
    return region;
  }

  /** Decrypts a region. Returns null if the record is corrupt. A caller that needs it fetches it separately and gets the error. */
  regionOrNull(file: FileRef, key: Uint8Array, record: StoredRecord | null): StoredRegion | null {
    if (record === null) return { version: 0, generation: 0, map: new ExtentMap() };
    const opened = this.#shard.corruption.attempt(key, () =>
      decodeRegion(openRecord(this.#shard.keys, key, record.link, file.fileId, record.value), this.#shard.keys.namespace),
    );
    return opened === null ? null : { version: record.version, ...opened };
  }
}
