/** Re-encrypts one format 1 chunk and stores it under its new id. The plaintext exists only in this process's memory. */
import { createCipheriv } from "node:crypto";
import { blockCount, blockNonce, type ChunkRef, chunkHeader, sealedBlockRange, sealedChunkBytes } from "#client/crypto/chunk-seal.ts";
import type { KeyRing } from "#client/crypto/key-ring.ts";
import { freeMemory } from "#common/process/free-memory.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { CHUNK_HEADER_BYTES } from "#common/protocol/limits.ts";
import { migratedChunkId } from "#common/protocol/model/migration.ts";
import { format1BlockOpener } from "./format1/chunks.ts";
import type { MigrationSession } from "./migration-session.ts";

/**
 * The outcome of a chunk's conversion. stored: the copy was written now. found: an earlier file or run has written it. lost: the node has
 * neither the chunk nor a copy.
 */
export type ChunkOutcome = "stored" | "found" | "lost";

/**
 * `onCorrupt` is called before anything is stored, and may throw. If it returns, the corrupt blocks stay unreadable and the others are kept.
 * @throws NodeError, TransportError
 */
export async function convertChunk(
  session: MigrationSession,
  ring: KeyRing,
  ref: ChunkRef,
  onCorrupt: (what: string) => void,
): Promise<ChunkOutcome> {
  const id = migratedChunkId(ref.id);
  const sealed = new Uint8Array(sealedChunkBytes(ref.bytes));
  try {
    // Without the header: the node refuses to send a whole chunk that has one corrupt block.
    if (!(await fetchInto(session, ref.id, sealed.subarray(CHUNK_HEADER_BYTES)))) {
      if (await fetchInto(session, id, new Uint8Array(1))) return "found";
      onCorrupt(`chunk ${ref.id.toHex()} is missing`);
      return "lost";
    }
    const corrupt = reencrypt(ring, ref, id, sealed);
    if (corrupt > 0) onCorrupt(`chunk ${ref.id.toHex()} is corrupt in ${corrupt} of its ${blockCount(ref.bytes)} blocks`);
    return (await session.call("chunkPut", { id }, { body: [sealed] })).response.existed ? "found" : "stored";
  } finally {
    freeMemory(sealed);
  }
}

/** Reads the chunk's blocks from their start. False: the node does not have the chunk. */
async function fetchInto(session: MigrationSession, id: Uint8Array, blocks: Uint8Array): Promise<boolean> {
  try {
    await session.call("chunkGet", { id, offset: CHUNK_HEADER_BYTES, length: blocks.length }, { bodyInto: blocks });
    return true;
  } catch (error) {
    if (error instanceof NodeError && (error.code === "not_found" || error.code === "damaged")) return false;
    throw error;
  }
}

/** Converts `sealed` in place. A corrupt block keeps its bytes, which fail authentication under the new key too. Returns their number. */
function reencrypt(ring: KeyRing, ref: ChunkRef, id: Uint8Array, sealed: Uint8Array): number {
  const openBlock = format1BlockOpener(ring, ref);
  const header = chunkHeader(ref.epoch, ref.bytes);
  const key = ring.epoch(ref.epoch).chunkKey(id, header);
  sealed.set(header);
  let corrupt = 0;
  for (let index = 0; index < blockCount(ref.bytes); index++) {
    const { offset, length } = sealedBlockRange(ref.bytes, index, 1);
    const plaintext = openBlock(index, sealed.subarray(offset, offset + length));
    if (plaintext === null) {
      corrupt++;
      continue;
    }
    const cipher = createCipheriv("aes-256-gcm", key, blockNonce(index));
    cipher.setAAD(header);
    const ciphertext = cipher.update(plaintext);
    cipher.final();
    sealed.set(ciphertext, offset);
    sealed.set(cipher.getAuthTag(), offset + ciphertext.length);
    freeMemory(plaintext.fill(0));
    freeMemory(ciphertext);
  }
  return corrupt;
}
