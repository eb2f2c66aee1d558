/**
 * Reads the chunks of data format 1. Their layout and key derivation are those of client/crypto/chunk-seal.ts, with version 1 in the header. The header is part of
 * the key and of every block's AAD, so a chunk has to be re-encrypted.
 */
import { createDecipheriv, createHmac } from "node:crypto";
import { blockNonce, type ChunkRef, chunkHeader } from "#client/crypto/chunk-seal.ts";
import type { EpochKeys } from "#client/crypto/epoch-keys.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { TAG_BYTES } from "#common/protocol/limits.ts";

const VERSION = 1;
const VERSION_OFFSET = 4;
const ID_LABEL = Buffer.from("kiseki/v1/chunk-id");

/** The id that this plaintext had in format 1. */
export function format1ChunkId(keys: EpochKeys, blocks: readonly Uint8Array[]): Uint8Array {
  const key = keys.derive(ID_LABEL);
  const hash = createHmac("sha256", key);
  key.fill(0);
  for (const block of blocks) hash.update(block);
  return hash.digest();
}

/** Returns a function that decrypts one block of the chunk (ciphertext and tag). It gives null for a corrupt block. */
export function format1BlockOpener(ring: KeyRing, ref: ChunkRef): (index: number, sealed: Uint8Array) => Buffer | null {
  const header = chunkHeader(ref.epoch, ref.bytes);
  header[VERSION_OFFSET] = VERSION;
  const key = ring.epoch(ref.epoch).chunkKey(ref.id, header);
  return (index, sealed) => {
    const decipher = createDecipheriv("aes-256-gcm", key, blockNonce(index));
    decipher.setAAD(header);
    decipher.setAuthTag(sealed.subarray(-TAG_BYTES));
    const plaintext = decipher.update(sealed.subarray(0, -TAG_BYTES));
    try {
      decipher.final();
      return plaintext;
    } catch {
      return null;
    }
  };
}
