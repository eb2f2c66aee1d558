/** Lets a deduplicated upload outlast a restart or failover of the node. */
import { NodeError } from "#common/protocol/errors.ts";
import { HOLDS_DUPLICATES } from "#node/datadir/session-state.ts";
import type { ConnectionState } from "../connection-state.ts";

/** Call before the upload is acknowledged. @throws NodeError */
export function recordDuplicate({ tenant, services, sessionId }: ConnectionState): void {
  // A file has the time of its last upload.
  if (tenant.chunks.isOwnDisk) return;
  const session = services.sessions.find(sessionId);
  if (session?.tenant !== tenant.name || session.ended) return;
  try {
    session.mark(HOLDS_DUPLICATES, true);
  } catch (error) {
    // A duplicate must need no space. If the chunk is deleted after all, its commit is refused, and the mount uploads it again.
    if (!(error instanceof NodeError && error.code === "no_space")) throw error;
  }
}
