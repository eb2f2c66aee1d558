/**
 * An inode's identity, independent of the number that the node stores it under: 128 random bits from the client that creates it. Each of
 * its dentries holds it sealed, and each of its records has it in the AAD.
 */
import { randomFillSync } from "node:crypto";

export const FILE_ID_BYTES = 16;

/** FILE_ID_BYTES latin1 characters. A short string is cheap to compare, store and use as a key. */
export type FileId = string;

/** Ids generated with one system call. */
const IDS_PER_FILL = 256;
const pool = Buffer.alloc(FILE_ID_BYTES * IDS_PER_FILL);
let used = pool.length;

export function newFileId(): FileId {
  if (used === pool.length) {
    randomFillSync(pool);
    used = 0;
  }
  const id = pool.toString("latin1", used, used + FILE_ID_BYTES);
  used += FILE_ID_BYTES;
  return id;
}

/** 31 bits of an id, never 0: the inode generation for NFS and open_by_handle_at(2). */
export function fileIdTag(id: FileId): number {
  const tag = id.charCodeAt(0) | (id.charCodeAt(1) << 8) | (id.charCodeAt(2) << 16) | ((id.charCodeAt(3) & 0x7f) << 24);
  return tag === 0 ? 1 : tag;
}

/** XORs two 16-byte hashes. The order does not matter, and adding a hash twice removes it. */
export function sumHashes(a: string, b: string): string {
  const sum = Buffer.from(a, "latin1");
  for (let i = 0; i < sum.length; i++) sum[i] = (sum[i] as number) ^ b.charCodeAt(i);
  return sum.toString("latin1");
}
