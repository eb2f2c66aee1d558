/**
 * The second pass over a namespace: directory entries. An inode's attributes hold the sum of its names' hashes, and format 1 has no index from an inode to
 * its names. Each entry is therefore converted in the same commit that adds its hash to the sum, so every hash is added exactly once.
 */
import { sumHashes } from "#client/crypto/file-id.ts";
import { decodeInode, encodeDentry, encodeInode, type InodeAttributes } from "#client/fs/records/inode-record.ts";
import type { KeyedRecord } from "#client/fs/rewrite/rewrite-tools.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { inodeKey, KEY_KIND_DENTRY, NAME_HASH_BYTES } from "#common/protocol/model/record-keys.ts";
import { decodeFormat1Dentry, isFormat1 } from "./format1/records.ts";
import { type NamespaceRecords, RECORDS_PER_COMMIT, type Replacement } from "./namespace-records.ts";

/** Each entry also replaces its inode's attributes. */
const NAMES_PER_COMMIT = RECORDS_PER_COMMIT / 2;

/** @throws ConflictError, NodeError, TransportError */
export async function convertNames(records: NamespaceRecords, onName: () => void): Promise<void> {
  const entries: Replacement[] = [];
  for await (const item of records.scan(KEY_KIND_DENTRY)) {
    onName();
    const old = records.read(item, "a directory entry", (bytes) => (isFormat1(item.record) ? decodeFormat1Dentry(bytes) : null));
    if (old === null) continue;
    entries.push({ ...item, plaintext: encodeDentry(old.name, old.type, records.fileId(item.record.link)) });
    if (entries.length === NAMES_PER_COMMIT) await commit(records, entries.splice(0));
  }
  if (entries.length > 0) await commit(records, entries);
}

async function commit(records: NamespaceRecords, entries: readonly Replacement[]): Promise<void> {
  const inodes = await fetchInodes(records, [...new Set(entries.map(({ record }) => record.link))]);
  for (const { key, record } of entries) {
    const attributes = inodes.get(record.link)?.attributes;
    if (attributes !== undefined) attributes.nameSum = sumHashes(attributes.nameSum, byteText(key.subarray(-NAME_HASH_BYTES)));
  }
  await records.replace([
    ...entries,
    ...[...inodes.values()].map(({ item, attributes }) => ({ ...item, plaintext: encodeInode(attributes) })),
  ]);
}

/** Leaves out inodes that are missing or corrupt. kiseki fsck reports their entries. */
async function fetchInodes(
  records: NamespaceRecords,
  numbers: readonly number[],
): Promise<Map<number, { item: KeyedRecord; attributes: InodeAttributes }>> {
  const { response } = await records.context.session.call("get", { ns: records.name, keys: numbers.map(inodeKey) });
  return new Map(
    numbers.flatMap((ino, i) => {
      const record = response.records[i] ?? null;
      if (record === null) return [];
      const item = { key: inodeKey(ino), record };
      const attributes = records.read(item, "the inode record", (bytes) => decodeInode(bytes, records.fileId(ino)));
      return attributes === null ? [] : [[ino, { item, attributes }] as const];
    }),
  );
}
