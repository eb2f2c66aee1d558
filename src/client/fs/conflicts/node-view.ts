/** The node's current records, read without leases and cached for one attempt of a rebase. */
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { carriedFileId, openRecord } from "#client/crypto/record-seal.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { GET_KEYS_MAX } from "#common/protocol/limits.ts";
import type { StoredRecord } from "#common/protocol/messages.ts";
import { dentryKey, inodeKey, prefixEnd, regionKey } from "#common/protocol/model/record-keys.ts";
import type { Name } from "../posix/vfs.ts";
import { decodeRegion, type StoredMap } from "../records/composition.ts";
import { ExtentMap } from "../records/extent-map.ts";
import { decodeDentry, decodeInode, type InodeAttributes, RecordFormatError } from "../records/inode-record.ts";
import type { FileRef } from "../shard/loaded.ts";
import type { NodeCalls } from "../shard/node-calls.ts";

/** Records in one response of a scan. */
const PAGE_RECORDS = 256;

export interface StoredInode extends FileRef {
  readonly version: number;
  readonly attributes: InodeAttributes;
}

export class NodeView {
  readonly keys: NamespaceKeys;
  readonly #call: NodeCalls["call"];
  readonly #records = new Map<string, StoredRecord | null>();

  constructor(call: NodeCalls["call"], keys: NamespaceKeys) {
    this.#call = call;
    this.keys = keys;
  }

  /** Fetches small records in bulk. */
  async prefetch(wanted: readonly Uint8Array[]): Promise<void> {
    const missing = wanted.filter((key) => !this.#records.has(byteText(key)));
    for (let at = 0; at < missing.length; at += GET_KEYS_MAX) {
      const keys = missing.slice(at, at + GET_KEYS_MAX);
      const { response } = await this.#call("get", { ns: this.keys.namespace, keys });
      for (const [i, key] of keys.entries()) this.#records.set(byteText(key), response.records[i] ?? null);
    }
  }

  async record(key: Uint8Array): Promise<StoredRecord | null> {
    await this.prefetch([key]);
    return this.#records.get(byteText(key)) ?? null;
  }

  /** The inode as the node has it, or null if it does not exist or is corrupt. */
  async inode(number: number): Promise<StoredInode | null> {
    const key = inodeKey(number);
    const record = await this.record(key);
    if (record === null) return null;
    return unlessCorrupt(() => {
      const fileId = carriedFileId(record.value);
      return { number, fileId, version: record.version, attributes: decodeInode(this.#open(key, record, fileId), fileId) };
    });
  }

  /** The name of a directory in its parent; null: unknown. */
  async nameOf({ attributes }: StoredInode): Promise<Name | null> {
    const key = dentryKey(attributes.parent, Buffer.from(attributes.nameSum, "latin1"));
    const [record, parent] = [await this.record(key), await this.inode(attributes.parent)];
    if (record === null || parent === null) return null;
    return unlessCorrupt(() => decodeDentry(this.#open(key, record, parent.fileId)).name);
  }

  /** A file's region as the node has it, or null if its record is corrupt. */
  async region(file: FileRef, region: number): Promise<{ map: StoredMap; generation: number } | null> {
    const key = regionKey(file.number, region);
    const record = await this.record(key);
    return record === null ? { map: new ExtentMap(), generation: 0 } : this.openRegion(file, key, record);
  }

  /** Decrypts a region record. Returns null if it is corrupt. */
  openRegion(file: FileRef, key: Uint8Array, record: StoredRecord): { map: StoredMap; generation: number } | null {
    return unlessCorrupt(() => decodeRegion(this.#open(key, record, file.fileId), this.keys.namespace));
  }

  /** All records with a prefix. They are not cached. */
  async *scan(prefix: Uint8Array): AsyncGenerator<{ key: Uint8Array; record: StoredRecord }> {
    const to = prefixEnd(prefix) ?? new Uint8Array();
    for (let from = prefix; ;) {
      const { response } = await this.#call("range", { ns: this.keys.namespace, from, to, limit: PAGE_RECORDS });
      yield* response.records;
      const last = response.records.at(-1);
      if (!response.more || last === undefined) return;
      from = Buffer.concat([last.key, new Uint8Array(1)]);
    }
  }

  #open(key: Uint8Array, { link, value }: StoredRecord, fileId: string): Uint8Array {
    return openRecord(this.keys, key, link, fileId, value);
  }
}

function unlessCorrupt<T>(open: () => T): T | null {
  try {
    return open();
  } catch (error) {
    if (error instanceof IntegrityError || error instanceof RecordFormatError) return null;
    throw error;
  }
}
