/** What the chunk workers do (transfer/transfer-pool.ts): data goes through cells of the arena. */
import type { ChunkRef } from "../../crypto/chunk-seal.ts";

export interface ChunkTransfer {
  /** Hashes, seals and sends the first `byteLength` bytes of the cells as one chunk; resolves when it is durable on the node. `epoch`: default: the newest. */
  put(cells: readonly number[], byteLength: number, epoch?: number): Promise<ChunkRef>;
  /** Fetches, opens and verifies blocks from `firstBlock` on, one for each cell. */
  get(ref: ChunkRef, firstBlock: number, cells: readonly number[]): Promise<void>;
}

export interface NamingTransfer extends ChunkTransfer {
  /** What put returns for this plaintext under the newest epoch. */
  refOf(blocks: readonly Uint8Array[]): ChunkRef;
}
