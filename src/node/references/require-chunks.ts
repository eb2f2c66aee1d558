import { setImmediate as nextTurn } from "node:timers/promises";
import { NodeError } from "#common/protocol/errors.ts";
import type { ChunkStore } from "#node/chunks/chunk-store.ts";

/** Chunks checked in one step. Each takes 2 us on disk, and a delta may reference 32,768. */
const STEP_CHUNKS = 256;

/** Resolves to the stored size of each of these chunks, if all exist. @throws NodeError "missing_chunk" */
export async function requireChunks(
  chunks: Pick<ChunkStore, "storedBytes">,
  ids: readonly Uint8Array[],
): Promise<{ id: Uint8Array; bytes: number }[]> {
  const found = [];
  for (const id of ids) {
    if ((found.length + 1) % STEP_CHUNKS === 0) await nextTurn();
    const stored = chunks.storedBytes(id);
    const bytes = stored instanceof Promise ? await stored : stored;
    if (bytes === null) throw missingChunk(id);
    found.push({ id, bytes });
  }
  return found;
}

export function missingChunk(id: Uint8Array): NodeError {
  return new NodeError("missing_chunk", `no chunk ${id.toHex()}; upload it before the delta that refers to it`);
}
