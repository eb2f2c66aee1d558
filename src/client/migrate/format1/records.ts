/**
 * Reads the records of data format 1. Keys, name hashes and the plaintext of extended attributes are the same as in the current format.
 *
 *     stored  version u8 = 1 | epoch u32 | nonce 12 | ciphertext | tag 16          big-endian
 *             AES-256-GCM; AAD = version u8, epoch u32, length of the namespace name u8, the name, link u64, record key
 *
 * The plaintexts are little-endian:
 *
 *     inode   version u8 = 1, flags u8, reserved u16, mode u32, uid u32, gid u32, rdev u32, nlink u32, size u64, allocated u64, parent u64,
 *             generation f64, mtimeBumps f64, {atime, mtime, ctime}: seconds i64, nanoseconds u32 each; symlink target to the end
 *     dentry  version u8 = 1, type u8 (mode >> 12), name to the end
 *     region  version u32 = 1, chunks u32, extents u32, inline bytes u32, chunks x {id 32, epoch u32, plaintext bytes u32},
 *             extents x {start u32, length u32, chunk index u32 (0xffffffff: inline), offset u32}, inline bytes
 */
import { createDecipheriv } from "node:crypto";
import { HmacSha256, hkdfExpand32 } from "#client/crypto/hmac.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { toOffset } from "#client/fs/posix/offsets.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { chunkSource, type StoredMap, type StoredSource } from "#client/fs/records/composition.ts";
import { ExtentMap } from "#client/fs/records/extent-map.ts";
import { type InodeAttributes, RecordFormatError } from "#client/fs/records/inode-record.ts";
import { CHUNK_ID_BYTES, TAG_BYTES } from "#common/protocol/limits.ts";
import type { StoredRecord } from "#common/protocol/messages.ts";
import { inodeOfKey } from "#common/protocol/model/record-keys.ts";

const VERSION = 1;
const KEY_LABEL = "kiseki/v1/record";
const NONCE_OFFSET = 5;
const CIPHERTEXT_OFFSET = NONCE_OFFSET + 12;
const INODE_FIXED_BYTES = 100;
const DENTRY_NAME_OFFSET = 2;
const REGION_HEADER_BYTES = 16;
const CHUNK_ENTRY_BYTES = CHUNK_ID_BYTES + 8;
const EXTENT_ENTRY_BYTES = 16;
const INLINE_INDEX = 0xffffffff;

export type Format1Attributes = Omit<InodeAttributes, "fileId" | "nameSum" | "xattrSum" | "flags" | "regionGenerations">;

export function isFormat1({ value }: StoredRecord): boolean {
  return value[0] === VERSION;
}

function u64(value: number): Buffer {
  const bytes = Buffer.alloc(8);
  bytes.writeBigUInt64BE(BigInt(value));
  return bytes;
}

/** Decrypts the format 1 records of one namespace. */
export class Format1Records {
  readonly #ring: KeyRing;
  readonly #name: Buffer;
  readonly #info: Buffer;
  /** The key of each epoch from which the inodes' keys are derived. */
  readonly #roots = new Map<number, HmacSha256>();

  constructor(ring: KeyRing, namespace: string) {
    this.#ring = ring;
    this.#name = Buffer.from(namespace);
    this.#info = Buffer.from(`${KEY_LABEL}\0${namespace}`);
  }

  /** @throws IntegrityError */
  open(key: Uint8Array, { link, value }: StoredRecord): Buffer {
    const sealed = Buffer.from(value.buffer, value.byteOffset, value.byteLength);
    if (sealed.length < CIPHERTEXT_OFFSET + TAG_BYTES) throw new IntegrityError("the record is too short");
    const inodeKey = hkdfExpand32(this.#root(sealed.readUInt32BE(1)), Buffer.concat([this.#info, Uint8Array.of(0), u64(inodeOfKey(key))]));
    const decipher = createDecipheriv("aes-256-gcm", inodeKey, sealed.subarray(NONCE_OFFSET, CIPHERTEXT_OFFSET));
    inodeKey.fill(0);
    decipher.setAAD(Buffer.concat([sealed.subarray(0, NONCE_OFFSET), Uint8Array.of(this.#name.length), this.#name, u64(link), key]));
    decipher.setAuthTag(sealed.subarray(-TAG_BYTES));
    const plaintext = decipher.update(sealed.subarray(CIPHERTEXT_OFFSET, -TAG_BYTES));
    try {
      decipher.final();
    } catch {
      throw new IntegrityError("the record fails authentication");
    }
    return plaintext;
  }

  #root(epoch: number): HmacSha256 {
    return this.#roots.getOrInsertComputed(epoch, () => new HmacSha256(this.#ring.epoch(epoch).derive(this.#info)));
  }
}

/** @throws RecordFormatError */
export function decodeFormat1Inode(bytes: Buffer): Format1Attributes {
  if (bytes.length < INODE_FIXED_BYTES || bytes[0] !== VERSION) throw new RecordFormatError("not an inode record of format 1");
  return {
    mode: bytes.readUInt32LE(4),
    uid: bytes.readUInt32LE(8),
    gid: bytes.readUInt32LE(12),
    rdev: bytes.readUInt32LE(16),
    nlink: bytes.readUInt32LE(20),
    size: toOffset(bytes.readBigUInt64LE(24)),
    allocated: Number(bytes.readBigUInt64LE(32)),
    parent: Number(bytes.readBigUInt64LE(40)),
    generation: bytes.readDoubleLE(48),
    mtimeBumps: bytes.readDoubleLE(56),
    atimeSec: Number(bytes.readBigInt64LE(64)),
    atimeNsec: bytes.readUInt32LE(72),
    mtimeSec: Number(bytes.readBigInt64LE(76)),
    mtimeNsec: bytes.readUInt32LE(84),
    ctimeSec: Number(bytes.readBigInt64LE(88)),
    ctimeNsec: bytes.readUInt32LE(96),
    target: bytes.toString("latin1", INODE_FIXED_BYTES),
  };
}

/** @throws RecordFormatError */
export function decodeFormat1Dentry(bytes: Buffer): { name: Name; type: number } {
  if (bytes.length <= DENTRY_NAME_OFFSET || bytes[0] !== VERSION) throw new RecordFormatError("not a directory entry of format 1");
  return { type: bytes.readUInt8(1) << 12, name: bytes.toString("latin1", DENTRY_NAME_OFFSET) };
}

/** @throws RecordFormatError */
export function decodeFormat1Region(bytes: Buffer): StoredMap {
  if (bytes.length < REGION_HEADER_BYTES || bytes.readUInt32LE(0) !== VERSION) throw new RecordFormatError("not a region of format 1");
  const extentsAt = REGION_HEADER_BYTES + bytes.readUInt32LE(4) * CHUNK_ENTRY_BYTES;
  const inlineAt = extentsAt + bytes.readUInt32LE(8) * EXTENT_ENTRY_BYTES;
  if (inlineAt + bytes.readUInt32LE(12) !== bytes.length) throw new RecordFormatError("the region has the wrong length");
  const chunks: StoredSource[] = [];
  for (let at = REGION_HEADER_BYTES; at < extentsAt; at += CHUNK_ENTRY_BYTES) {
    const id = new Uint8Array(bytes.subarray(at, at + CHUNK_ID_BYTES));
    chunks.push(chunkSource({ id, epoch: bytes.readUInt32LE(at + CHUNK_ID_BYTES), bytes: bytes.readUInt32LE(at + CHUNK_ID_BYTES + 4) }));
  }
  const inline: StoredSource = { kind: "inline", data: bytes.subarray(inlineAt) };
  const map: StoredMap = new ExtentMap();
  for (let at = extentsAt; at < inlineAt; at += EXTENT_ENTRY_BYTES) {
    const start = bytes.readUInt32LE(at);
    const index = bytes.readUInt32LE(at + 8);
    const source = index === INLINE_INDEX ? inline : chunks[index];
    if (source === undefined) throw new RecordFormatError("an extent names a chunk that the region does not list");
    map.set(start, start + bytes.readUInt32LE(at + 4), source, bytes.readUInt32LE(at + 12));
  }
  return map;
}
