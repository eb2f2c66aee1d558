/** Fetches a namespace's encrypted records from the node, and decrypts them, which also verifies them. */

import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { nameHash } from "#client/crypto/name-hash.ts";
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { carriedFileId, openRecord } from "#client/crypto/record-seal.ts";
import { decodeRegion, type StoredMap } from "#client/fs/records/composition.ts";
import { decodeDentry, decodeInode, type InodeAttributes, regionFits } from "#client/fs/records/inode-record.ts";
import type { FileRef } from "#client/fs/shard/loaded.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { InodeBundle, RequestOf, ResponseOf, StoredRecord } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, inodePrefix, prefixEnd, regionKey } from "#common/protocol/model/record-keys.ts";
import type { ClientRequestOp } from "#common/transport/rpc-client/node-client-options.ts";
import type { AnyCalls } from "../any-calls.ts";
import { abortable } from "./abortable.ts";
import { countGarbage } from "./garbage.ts";

/** Records per response. */
const RANGE_LIMIT = 1_024;
/** Attempts to read a file that keeps changing. */
const READS_MAX = 8;

/** A consistent copy of all records of one inode. */
export interface WholeInode {
  attr: StoredRecord;
  attributes: InodeAttributes;
  /** The attributes first, then regions and extended attributes, in key order. */
  records: { key: Uint8Array; record: StoredRecord }[];
}

/** A directory entry with its inode. */
export interface FoundEntry {
  readonly key: Uint8Array;
  readonly dentry: StoredRecord;
  readonly inode: InodeBundle;
  readonly attributes: InodeAttributes;
}

/** A decrypted region record. The map has views of the plaintext. */
export interface OpenedRegion {
  readonly map: StoredMap;
  readonly plaintext: Uint8Array;
}

/** @throws IntegrityError, also if the region's generation does not match the attributes */
export function openRegion(
  keys: NamespaceKeys,
  ino: number,
  attributes: InodeAttributes,
  region: number,
  record: StoredRecord,
): OpenedRegion {
  const plaintext = openRecord(keys, regionKey(ino, region), record.link, attributes.fileId, record.value);
  const { map, generation } = decodeRegion(plaintext, keys.namespace);
  if (!regionFits(attributes, region, generation))
    throw new IntegrityError(`inode ${ino}: its extent map does not match the inode's generation`);
  return { map, plaintext };
}

export class Canonical {
  readonly namespace: string;
  readonly #node: AnyCalls;
  readonly #keys: NamespaceKeys;
  readonly #signal: AbortSignal | null;

  /** @param signal aborts every wait for the node @param namespace a snapshot's address differs from the namespace of its keys */
  constructor(node: AnyCalls, keys: NamespaceKeys, signal: AbortSignal | null = null, namespace = keys.namespace) {
    this.#node = node;
    this.#keys = keys;
    this.#signal = signal;
    this.namespace = namespace;
  }

  async #ask<O extends ClientRequestOp>(op: O, request: RequestOf<O>): Promise<ResponseOf<O>> {
    const asked = this.#node.call(op, request);
    return (this.#signal === null ? await asked : await abortable(asked, this.#signal)).response;
  }

  /** Fetches an inode. Returns null if there is none. */
  async inode(ino: number): Promise<InodeBundle | null> {
    const { inode } = await this.#ask("inode", { ns: this.namespace, ino, want: { lease: false, region0MaxBytes: 0 } });
    return inode.attr === null ? null : inode;
  }

  space(): Promise<ResponseOf<"statfs">> {
    return this.#ask("statfs", { ns: this.namespace });
  }

  /** Looks a name up at the node. Returns null if there is no such name. */
  async lookup(dir: FileRef, name: string): Promise<FoundEntry | null> {
    const key = dentryKey(dir.number, nameHash(this.#keys, dir.number, name));
    const want = { lease: false, region0MaxBytes: 0 };
    const { dentry, inode } = await this.#ask("lookup", { ns: this.namespace, key, want, leaseParent: false });
    if (dentry === null || inode === null || inode.attr === null) return null;
    const { attributes } = this.entry(dir, key, dentry, inode.attr);
    return { key, dentry, inode, attributes };
  }

  list(dir: number, after: Uint8Array, limit: number, region0MaxBytes: number): Promise<ResponseOf<"list">> {
    const want = { lease: false, region0MaxBytes };
    return this.#ask("list", { ns: this.namespace, dir, after, limit, inodes: true, want, leaseDir: false });
  }

  /**
   * Fetches the attributes and the first region of up to GET_KEYS_MAX / 2 inodes, in one request. An inode that does not exist has no
   * attributes. Returns null if the records exceed a response.
   */
  async firstRegions(inos: readonly number[]): Promise<Pick<InodeBundle, "ino" | "attr" | "region0">[] | null> {
    try {
      const { records } = await this.#ask("get", { ns: this.namespace, keys: inos.flatMap((ino) => [inodeKey(ino), regionKey(ino, 0)]) });
      return inos.map((ino, i) => ({ ino, attr: records[2 * i] ?? null, region0: records[2 * i + 1] ?? null }));
    } catch (error) {
      if (error instanceof NodeError && error.code === "bad_request") return null;
      throw error;
    }
  }

  /** Fetches all records of an inode, and retries if it changed between responses. */
  async whole(ino: number): Promise<WholeInode | null> {
    const prefix = inodePrefix(ino);
    const to = prefixEnd(prefix) ?? prefix;
    const attrKey = Buffer.from(inodeKey(ino));
    for (let tries = 0; tries < READS_MAX; tries++) {
      const records: WholeInode["records"] = [];
      let pages = 0;
      for (let from: Uint8Array = prefix, more = true; more; pages++) {
        const response = await this.#ask("range", { ns: this.namespace, from, to, limit: RANGE_LIMIT });
        for (const item of response.records) records.push(item);
        more = response.more && response.records.length > 0;
        from = Buffer.concat([records.at(-1)?.key ?? prefix, new Uint8Array(1)]);
      }
      const attr = records.find(({ key }) => attrKey.equals(key))?.record;
      if (attr === undefined) return null;
      if (pages > 1 && (await this.inode(ino))?.attr?.version !== attr.version) continue;
      return { attr, attributes: this.attributes(ino, attr), records };
    }
    throw new Error(`inode ${ino} kept changing while it was staged`);
  }

  attributes(ino: number, record: StoredRecord): InodeAttributes {
    countGarbage(record.value.length);
    const fileId = carriedFileId(record.value);
    return decodeInode(openRecord(this.#keys, inodeKey(ino), record.link, fileId, record.value), fileId);
  }

  /** The attributes of the root directory. @throws IntegrityError if they belong to another inode */
  rootAttributes(record: StoredRecord): InodeAttributes {
    const attributes = this.attributes(ROOT_INO, record);
    if (attributes.fileId !== this.#keys.rootFileId) throw new IntegrityError("the root inode has the wrong file id");
    return attributes;
  }

  /** Decrypts a directory entry and its inode's attributes. @throws IntegrityError if they do not match */
  entry(dir: FileRef, key: Uint8Array, dentry: StoredRecord, attr: StoredRecord): { name: string; attributes: InodeAttributes } {
    const { name, fileId } = decodeDentry(openRecord(this.#keys, key, dentry.link, dir.fileId, dentry.value));
    const attributes = this.attributes(dentry.link, attr);
    if (attributes.fileId !== fileId) throw new IntegrityError(`inode ${dentry.link} does not match the file id in its directory entry`);
    return { name, attributes };
  }

  /** Calls openRegion with this namespace's keys. */
  region(ino: number, attributes: InodeAttributes, region: number, record: StoredRecord): OpenedRegion {
    countGarbage(record.value.length);
    return openRegion(this.#keys, ino, attributes, region, record);
  }

  /** Decrypts an extended attribute. @throws IntegrityError */
  xattr(key: Uint8Array, attributes: InodeAttributes, record: StoredRecord): { name: string; value: Uint8Array } {
    const plaintext = Buffer.from(openRecord(this.#keys, key, record.link, attributes.fileId, record.value));
    const nameLength = plaintext[0] ?? 0;
    return { name: plaintext.toString("latin1", 1, 1 + nameLength), value: plaintext.subarray(1 + nameLength) };
  }
}
