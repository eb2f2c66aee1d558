/** Takes the receipts of chunks that a chunk server has stored, so that the session holds those chunks as if it had uploaded them here. */

import { NodeError } from "#common/protocol/errors.ts";
import type { ChunkReceipt, CommitResult } from "#common/protocol/messages.ts";
import { missingChunk } from "#node/references/require-chunks.ts";
import type { ConnectionState } from "../connection-state.ts";
import { recordDuplicate } from "./duplicates.ts";

/** Accepts a chunk's receipt. Returns false if the client must upload the chunk here. @throws NodeError */
async function takeReceipt(connection: ConnectionState, { id, receipt }: ChunkReceipt): Promise<boolean> {
  const stored = connection.services.receipts.check(connection.tenant.name, id, receipt);
  if (stored === null) return false;
  const { access = null, session = null } = connection.greeted ?? {};
  const bound = access === null ? undefined : await access.space();
  const isStored = await connection.tenant.takeChunk(connection.sessionId, id, stored, bound);
  // The count tells the next owner when the session last uploaded (coherence/sessions/sessions.ts).
  if (isStored && session !== null) session.uploadedBytes += stored.bytes;
  if (isStored && stored.existed) recordDuplicate(connection);
  return isStored;
}

/** An error, such as an exhausted quota, refuses only its own receipt. The client then uploads that chunk here, and gets the error. */
export function takeReceipts(connection: ConnectionState, receipts: readonly ChunkReceipt[]): Promise<boolean[]> {
  const refuse = (error: unknown): false => {
    if (error instanceof NodeError) return false;
    throw error;
  };
  return Promise.all(receipts.map((receipt) => takeReceipt(connection, receipt).catch(refuse)));
}

/**
 * Takes a commit's receipts, and then runs it. The holds remain only if this request applies the delta. So a commit can be sent any
 * number of times, and its chunks are held once.
 * @throws NodeError "missing_chunk" if a receipt is refused
 */
export async function withReceipts(
  connection: ConnectionState,
  receipts: readonly ChunkReceipt[],
  commit: () => Promise<CommitResult>,
): Promise<CommitResult> {
  const areStored = await takeReceipts(connection, receipts);
  const held = receipts.filter((_, i) => areStored[i]).map(({ id }) => id);
  let isApplied = false;
  try {
    const refused = receipts.find((_, i) => !areStored[i]);
    if (refused !== undefined) throw missingChunk(refused.id);
    const result = await commit();
    isApplied = result.ok && !result.replayed;
    return result;
  } finally {
    if (!isApplied) connection.tenant.holds.settle(connection.sessionId, held);
  }
}
