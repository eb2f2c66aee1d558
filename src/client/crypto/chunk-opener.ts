/** Opens sealed blocks (chunk-seal.ts) as their bytes arrive, in pieces of any size. */
import { createDecipheriv, createSecretKey, type DecipherGCM, type KeyObject } from "node:crypto";
import { freeMemory } from "#common/process/free-memory.ts";
import { CHUNK_ID_BYTES, TAG_BYTES } from "#common/protocol/limits.ts";
import { blockBytes, blockNonce, type ChunkRef, chunkHeader, sealedBlockRange } from "./chunk-seal.ts";
import { IntegrityError } from "./integrity-error.ts";
import type { KeyRing } from "./key-ring.ts";

/**
 * Opens consecutive blocks of one chunk, each into its own target. A target is written only after its block is authenticated. Received
 * bytes are decrypted without being copied first.
 */
export class ChunkOpener {
  /** Sealed bytes of all the blocks. */
  readonly length: number;
  readonly #header: Uint8Array;
  readonly #key: KeyObject;
  readonly #bytes: number;
  readonly #first: number;
  readonly #targets: readonly Uint8Array[];
  readonly #onBlock: (() => void) | undefined;
  readonly #tag = new Uint8Array(TAG_BYTES);
  /** Blocks that are in their targets. */
  #opened = 0;
  #decipher: DecipherGCM | null = null;
  /** The current block: its unauthenticated plaintext, the ciphertext bytes still to come, and the tag bytes received. */
  #plain: Uint8Array[] = [];
  #cipherLeft = 0;
  #tagFilled = 0;
  #failure: IntegrityError | null = null;

  /**
   * @param targets one for each block from `first` on, large enough for it
   * @param onBlock called after each block
   * @throws RangeError for an invalid ref, a block out of range or a short target; IntegrityError for an unknown epoch
   */
  constructor(keys: KeyRing, ref: ChunkRef, first: number, targets: readonly Uint8Array[], onBlock?: () => void) {
    if (ref.id.length !== CHUNK_ID_BYTES) throw new RangeError(`chunk id: expected ${CHUNK_ID_BYTES} bytes, got ${ref.id.length}`);
    this.length = sealedBlockRange(ref.bytes, first, targets.length).length;
    for (const [i, target] of targets.entries()) {
      const bytes = blockBytes(ref.bytes, first + i);
      if (target.length < bytes) throw new RangeError(`target: expected ${bytes} bytes, got ${target.length}`);
    }
    this.#header = chunkHeader(ref.epoch, ref.bytes);
    this.#key = ref.key === undefined ? keys.forChunk(ref).chunkKey(ref.id, this.#header) : createSecretKey(ref.key);
    this.#bytes = ref.bytes;
    this.#first = first;
    this.#targets = targets;
    this.#onBlock = onBlock;
  }

  /** Restarts at the first byte, discarding any earlier input. */
  begin(): void {
    this.#opened = 0;
    this.#decipher = null;
    this.#dropPlain();
    this.#failure = null;
  }

  /** Consumes the next bytes, and keeps no reference to them. finish() reports any failure. */
  write(bytes: Uint8Array): void {
    for (let at = 0; at < bytes.length && this.#failure === null;) {
      const decipher = this.#decipher ?? this.#startBlock();
      if (decipher === null) return;
      if (this.#cipherLeft > 0) {
        const count = Math.min(this.#cipherLeft, bytes.length - at);
        this.#plain.push(decipher.update(bytes.subarray(at, at + count)));
        this.#cipherLeft -= count;
        at += count;
        continue;
      }
      const count = Math.min(TAG_BYTES - this.#tagFilled, bytes.length - at);
      this.#tag.set(bytes.subarray(at, at + count), this.#tagFilled);
      this.#tagFilled += count;
      at += count;
      if (this.#tagFilled === TAG_BYTES) this.#finishBlock(decipher);
    }
  }

  /** @throws IntegrityError unless every block has arrived and is authentic */
  finish(): void {
    if (this.#failure !== null) throw this.#failure;
    if (this.#opened < this.#targets.length) {
      throw new IntegrityError(`only ${this.#opened} of ${this.#targets.length} chunk blocks arrived complete`);
    }
  }

  #startBlock(): DecipherGCM | null {
    if (this.#opened === this.#targets.length) {
      this.#failure = new IntegrityError("received more bytes than the chunk's blocks hold");
      return null;
    }
    const index = this.#first + this.#opened;
    const decipher = createDecipheriv("aes-256-gcm", this.#key, blockNonce(index));
    decipher.setAAD(this.#header);
    this.#decipher = decipher;
    this.#cipherLeft = blockBytes(this.#bytes, index);
    this.#tagFilled = 0;
    return decipher;
  }

  #finishBlock(decipher: DecipherGCM): void {
    this.#decipher = null;
    decipher.setAuthTag(this.#tag);
    try {
      decipher.final();
    } catch {
      this.#failure = new IntegrityError("a chunk block fails authentication: it is corrupt or misplaced");
      this.#dropPlain();
      return;
    }
    const target = this.#targets[this.#opened] as Uint8Array;
    let filled = 0;
    for (const piece of this.#plain) {
      target.set(piece, filled);
      filled += piece.length;
    }
    this.#dropPlain();
    this.#opened++;
    this.#onBlock?.();
  }

  /** Zeroes the plaintext before freeing it, since freed memory can stay in the process for long. Costs 3 us a block. */
  #dropPlain(): void {
    for (const piece of this.#plain) {
      piece.fill(0);
      freeMemory(piece);
    }
    this.#plain = [];
  }
}
