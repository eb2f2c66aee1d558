/**
 * Sealed records: the value that the node stores for an inode, dentry, region or xattr record.
 *
 *     version u8 = 2 | epoch u32 | (attributes only: file id 16) | nonce 12 | ciphertext | tag 16          integers big-endian
 *
 * AES-256-GCM under the record key of the inode that the record's key names (for a dentry, its directory). Nonces are 96 random bits. A key
 * serves one inode, and up to 2^32 records keep the chance of a repeated nonce below 2^-32 (NIST SP 800-38D, 8.3).
 * AAD = version u8, epoch u32, length of the namespace name u8, the name, link u64, file id (for a dentry, its directory's), record key.
 * So the node cannot move a value to another record, namespace or epoch, redirect a dentry, or reuse a record for a later inode with the
 * same number. It can return an older value of the same record: client/fs/records/inode-record.ts has the fields that detect that. Attributes
 * carry their file id in clear, so that they can be opened by inode number alone.
 *
 * A region record may instead be a chain, to which the node can append pieces. Its plaintext is their concatenation:
 *
 *     version u8 = 3 | epoch u32 | one or more of {ciphertext bytes u32 | nonce 12 | ciphertext | tag 16}
 *
 * A piece's AAD is a record's with version 3, followed by the previous piece's tag (zeros for the first). So pieces cannot be reordered,
 * repeated, skipped or taken from another chain. A truncated chain is an older value of the record.
 */
import { createCipheriv, createDecipheriv, randomFillSync } from "node:crypto";
import { freeMemory } from "#common/process/free-memory.ts";
import { readU32, writeU32, writeU64 } from "#common/protocol/codec/big-endian.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { RECORD_KEY_MAX_BYTES, TAG_BYTES } from "#common/protocol/limits.ts";
import { INODE_SUB_ATTR, inodeOfKey, isRegionKey, KEY_KIND_INODE } from "#common/protocol/model/record-keys.ts";
import { FILE_ID_BYTES, type FileId } from "./file-id.ts";
import { IntegrityError } from "./integrity-error.ts";
import { type NamespaceKeys, RECORD_VERSION, type RecordKeys } from "./namespace-keys.ts";
import { prefixViews } from "./scratch.ts";

const NONCE_BYTES = 12;
/** Bytes that sealBytes adds. */
export const SEAL_OVERHEAD_BYTES = NONCE_BYTES + TAG_BYTES;
const NONCE_OFFSET = 5;
const CIPHERTEXT_OFFSET = NONCE_OFFSET + NONCE_BYTES;
/** The offset of the file id in attributes. It shifts all later fields. */
const FILE_ID_OFFSET = NONCE_OFFSET;
/** Bytes that sealing adds to a record. Attributes take FILE_ID_BYTES more. */
export const RECORD_OVERHEAD_BYTES = CIPHERTEXT_OFFSET + TAG_BYTES;
const CHAIN_VERSION = 3;
const CHAIN_HEADER_BYTES = 5;
const LENGTH_BYTES = 4;
/** Bytes that sealing adds to an appended piece. */
export const PIECE_OVERHEAD_BYTES = LENGTH_BYTES + NONCE_BYTES + TAG_BYTES;
const NO_TAG = new Uint8Array(TAG_BYTES);

// createCipheriv, update, final and getAuthTag cost 0.9 us at any length, so the rest avoids allocation. Nothing here awaits, so each
// thread has one set of scratch buffers. Avoid subarray on a small new array: it moves the array out of the JavaScript heap, which costs
// 0.25 us. Nonces come from a pool: randomFillSync would cost 0.55 us for each, and the pool costs 0.003 us.
const nonce = new Uint8Array(NONCE_BYTES);
const tag = new Uint8Array(TAG_BYTES);
const NONCES_PER_FILL = 512;
const randomPool = new Uint8Array(NONCE_BYTES * NONCES_PER_FILL);
let randomUsed = randomPool.length;

function nextNonce(): void {
  if (randomUsed === randomPool.length) {
    randomFillSync(randomPool);
    randomUsed = 0;
  }
  for (let i = 0; i < NONCE_BYTES; i++) nonce[i] = randomPool[randomUsed++] as number;
}

const AAD_MAX_BYTES = 6 + 255 + 8 + FILE_ID_BYTES + RECORD_KEY_MAX_BYTES + TAG_BYTES;
/** aadViews[n]: the first n bytes of one scratch buffer. */
const aadViews = prefixViews(AAD_MAX_BYTES);
const aad = aadViews[AAD_MAX_BYTES] as Uint8Array;

/** The AAD of a record, as a view of the scratch buffer. */
function recordAad(keys: RecordKeys, recordKey: Uint8Array, link: number, fileId: FileId): Uint8Array {
  if (recordKey.length > RECORD_KEY_MAX_BYTES) {
    throw new RangeError(`record key: expected at most ${RECORD_KEY_MAX_BYTES} bytes, got ${recordKey.length}`);
  }
  const prefix = keys.aadPrefix;
  aad.set(prefix);
  writeU64(aad, prefix.length, link);
  const fileIdAt = prefix.length + 8;
  for (let i = 0; i < FILE_ID_BYTES; i++) aad[fileIdAt + i] = fileId.charCodeAt(i);
  aad.set(recordKey, fileIdAt + FILE_ID_BYTES);
  return aadViews[fileIdAt + FILE_ID_BYTES + recordKey.length] as Uint8Array;
}

/** The AAD of a piece of a chain, as a view of the scratch buffer. */
function pieceAad(keys: RecordKeys, recordKey: Uint8Array, link: number, fileId: FileId, previousTag: Uint8Array): Uint8Array {
  const { length } = recordAad(keys, recordKey, link, fileId);
  aad[0] = CHAIN_VERSION;
  aad.set(previousTag, length);
  return aadViews[length + TAG_BYTES] as Uint8Array;
}

type InodeKey = ReturnType<RecordKeys["key"]>;

/** Writes nonce, ciphertext and tag into `sealed`, from `at` on. */
export function sealBytes(key: InodeKey, associated: Uint8Array, plaintext: Uint8Array, sealed: Uint8Array, at: number): void {
  nextNonce();
  sealed.set(nonce, at);
  const cipher = createCipheriv("aes-256-gcm", key, nonce);
  cipher.setAAD(associated);
  const ciphertext = cipher.update(plaintext);
  sealed.set(ciphertext, at + NONCE_BYTES);
  freeMemory(ciphertext);
  // GCM is a stream mode: final() returns no bytes, and only computes the tag.
  cipher.final();
  sealed.set(cipher.getAuthTag(), at + NONCE_BYTES + plaintext.length);
}

/** Opens bytes [at, end) of `sealed`, as written by sealBytes. @throws IntegrityError */
export function openBytes(key: InodeKey, associated: Uint8Array, sealed: Uint8Array, at: number, end: number): Buffer {
  const tagAt = end - TAG_BYTES;
  for (let i = 0; i < NONCE_BYTES; i++) nonce[i] = sealed[at + i] as number;
  for (let i = 0; i < TAG_BYTES; i++) tag[i] = sealed[tagAt + i] as number;
  const decipher = createDecipheriv("aes-256-gcm", key, nonce);
  decipher.setAAD(associated);
  decipher.setAuthTag(tag);
  const plaintext = decipher.update(sealed.subarray(at + NONCE_BYTES, tagAt));
  try {
    decipher.final();
  } catch {
    throw new IntegrityError("an encrypted record fails authentication: it is corrupt or misplaced");
  }
  return plaintext;
}

/** Whether a key is that of an inode's attributes, which carry their file id. */
function carriesFileId(recordKey: Uint8Array): boolean {
  return recordKey[0] === KEY_KIND_INODE && recordKey[9] === INODE_SUB_ATTR;
}

/**
 * Seals a record's plaintext for the place that `recordKey` (record-keys.ts) and `link` (its clear inode number, or 0) name.
 * @param fileId of the inode that `recordKey` belongs to (of a dentry: the directory)
 * @returns a new array, RECORD_OVERHEAD_BYTES longer than `plaintext`, attributes FILE_ID_BYTES more
 */
export function sealRecord(keys: NamespaceKeys, recordKey: Uint8Array, link: number, fileId: FileId, plaintext: Uint8Array): Uint8Array {
  if (fileId.length !== FILE_ID_BYTES) throw new RangeError(`file id: expected ${FILE_ID_BYTES} bytes, got ${fileId.length}`);
  const epochKeys = keys.sealing;
  const shift = carriesFileId(recordKey) ? FILE_ID_BYTES : 0;
  const sealed = new Uint8Array(plaintext.length + RECORD_OVERHEAD_BYTES + shift);
  sealed[0] = RECORD_VERSION;
  writeU32(sealed, 1, epochKeys.epoch);
  for (let i = 0; i < shift; i++) sealed[FILE_ID_OFFSET + i] = fileId.charCodeAt(i);
  sealBytes(epochKeys.key(inodeOfKey(recordKey)), recordAad(epochKeys, recordKey, link, fileId), plaintext, sealed, NONCE_OFFSET + shift);
  return sealed;
}

/** The epoch and tag that a chain's next piece is bound to. */
export interface ChainEnd {
  readonly epoch: number;
  readonly tag: Uint8Array;
}

/**
 * Seals a piece of a region record. With `after` null, `value` is a new record. Otherwise it is to be appended.
 * @throws RangeError if `after` is not of the newest epoch
 */
export function sealPiece(
  keys: NamespaceKeys,
  recordKey: Uint8Array,
  link: number,
  fileId: FileId,
  plaintext: Uint8Array,
  after: ChainEnd | null,
): { value: Uint8Array; end: ChainEnd } {
  const epochKeys = keys.sealing;
  const { epoch } = epochKeys;
  if (after !== null && after.epoch !== epoch) throw new RangeError(`chain: expected epoch ${epoch}, got ${after.epoch}`);
  const at = after === null ? CHAIN_HEADER_BYTES : 0;
  const value = new Uint8Array(at + PIECE_OVERHEAD_BYTES + plaintext.length);
  if (after === null) {
    value[0] = CHAIN_VERSION;
    writeU32(value, 1, epoch);
  }
  writeU32(value, at, plaintext.length);
  const associated = pieceAad(epochKeys, recordKey, link, fileId, after?.tag ?? NO_TAG);
  sealBytes(epochKeys.key(inodeOfKey(recordKey)), associated, plaintext, value, at + LENGTH_BYTES);
  return { value, end: { epoch, tag: value.slice(-TAG_BYTES) } };
}

/** The end and the piece count of a record that openRecord has accepted, or null if it is no chain. */
export function chainOf(sealed: Uint8Array): { end: ChainEnd; pieces: number } | null {
  if (sealed[0] !== CHAIN_VERSION) return null;
  let pieces = 0;
  for (let at = CHAIN_HEADER_BYTES; at < sealed.length; at += PIECE_OVERHEAD_BYTES + readU32(sealed, at)) pieces++;
  return { end: { epoch: readU32(sealed, 1), tag: new Uint8Array(sealed.subarray(-TAG_BYTES)) }, pieces };
}

function openChain(keys: NamespaceKeys, recordKey: Uint8Array, link: number, fileId: FileId, sealed: Uint8Array): Uint8Array {
  const epochKeys = keys.opening(readU32(sealed, 1));
  const key = epochKeys.key(inodeOfKey(recordKey));
  const pieces: Uint8Array[] = [];
  try {
    for (let at = CHAIN_HEADER_BYTES; at < sealed.length;) {
      const available = sealed.length - at - PIECE_OVERHEAD_BYTES;
      if (available < 0 || readU32(sealed, at) > available) throw new IntegrityError("an encrypted record is truncated");
      const end = at + PIECE_OVERHEAD_BYTES + readU32(sealed, at);
      const previousTag = pieces.length === 0 ? NO_TAG : sealed.subarray(at - TAG_BYTES, at);
      pieces.push(openBytes(key, pieceAad(epochKeys, recordKey, link, fileId, previousTag), sealed, at + LENGTH_BYTES, end));
      at = end;
    }
    return Buffer.concat(pieces);
  } finally {
    // Freed memory is not cleared.
    for (const piece of pieces) piece.fill(0);
  }
}

/**
 * Opens the result of sealRecord or sealPiece for the same namespace, record key, link and file id.
 * @throws IntegrityError for any other bytes
 */
export function openRecord(keys: NamespaceKeys, recordKey: Uint8Array, link: number, fileId: FileId, sealed: Uint8Array): Uint8Array {
  const shift = carriesFileId(recordKey) ? FILE_ID_BYTES : 0;
  if (sealed.length < RECORD_OVERHEAD_BYTES + shift) throw new IntegrityError("an encrypted record is too short");
  if (sealed[0] === CHAIN_VERSION && isRegionKey(recordKey)) return openChain(keys, recordKey, link, fileId, sealed);
  if (sealed[0] !== RECORD_VERSION) throw new IntegrityError(`an encrypted record has an unknown format version: ${sealed[0]}`);
  for (let i = 0; i < shift; i++) {
    if (sealed[FILE_ID_OFFSET + i] !== fileId.charCodeAt(i)) throw new IntegrityError("the encrypted attributes belong to another file");
  }
  const epochKeys = keys.opening(readU32(sealed, 1));
  return openBytes(
    epochKeys.key(inodeOfKey(recordKey)),
    recordAad(epochKeys, recordKey, link, fileId),
    sealed,
    NONCE_OFFSET + shift,
    sealed.length,
  );
}

/** The epoch in a sealed record's header, or null if the bytes are not a record. */
export function epochOfRecord(sealed: Uint8Array): number | null {
  return sealed.length >= RECORD_OVERHEAD_BYTES && (sealed[0] === RECORD_VERSION || sealed[0] === CHAIN_VERSION)
    ? readU32(sealed, 1)
    : null;
}

/**
 * The file id in an inode's sealed attributes. It is authentic only once openRecord succeeds with it.
 * @throws IntegrityError if the bytes are too short
 */
export function carriedFileId(sealed: Uint8Array): FileId {
  if (sealed.length < RECORD_OVERHEAD_BYTES + FILE_ID_BYTES) throw new IntegrityError("an encrypted record is too short");
  return byteText(sealed, FILE_ID_OFFSET, FILE_ID_OFFSET + FILE_ID_BYTES);
}
