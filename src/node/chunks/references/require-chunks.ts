import { NodeError } from "../../../protocol/errors.ts";
import type { ChunkStore } from "../chunk-store.ts";

/** Chunks checked in one step. Each takes 2 us on disk, and a delta may reference 32,768. */
const STEP_CHUNKS = 256;

/** Resolves if all these chunks exist. @throws NodeError "missing_chunk" */
export async function requireChunks(chunks: Pick<ChunkStore, "exists">, ids: readonly Uint8Array[]): Promise<void> {
  let looked = 0;
  for (const id of ids) {
    if (++looked % STEP_CHUNKS === 0) await new Promise((resolve) => setImmediate(resolve));
    const exists = chunks.exists(id);
    if (!(exists instanceof Promise ? await exists : exists)) throw missingChunk(id);
  }
}

export function missingChunk(id: Uint8Array): NodeError {
  return new NodeError("missing_chunk", `no chunk ${id.toHex()}; upload it before the delta that refers to it`);
}
