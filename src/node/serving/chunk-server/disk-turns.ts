/**
 * On a single node's own disk, a chunk server writes each chunk in a turn that the node gives it. The node treats the turn like a write of
 * its own, so the state of the disk stays in one process:
 *
 *   order       the chunk is locked against garbage collection and other uploads
 *   fairness    the turn takes one of the tenant's slots, and counts in the DiskShare
 *   space       its bytes are reserved outside all credits. Near a full disk only the node writes, because it knows whose credit applies
 *   failures    the node deletes the temporary file, and does not trust a name that may not be durable
 *
 * A turn ends only with the server's result or its death. So a frozen server holds up its tenant's writes until the node replaces it.
 */

import { discard } from "#common/discard.ts";
import type { WriteTurn } from "#node/chunks/chunk-store.ts";
import { grantOfMarks } from "#node/coherence/sessions/grant.ts";
import type { Sessions } from "#node/coherence/sessions/sessions.ts";
import type { Referral } from "#node/space/held-allowance.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { ChunkClient, Upload, UploadResult } from "./chunk-authority.ts";

const ONLY_THE_NODE: Referral = {
  reason: "the disk is nearly full, or a write has failed: only the node accepts the chunk",
  isLasting: true,
};

export interface RunningTurn {
  readonly turn: WriteTurn;
  end(outcome: UploadResult["outcome"]): void;
}

/** Resolves when the server may write the chunk. null: the tenant's store needs no turns. Never rejects. */
export function beginTurn(
  tenant: Tenant | undefined,
  sessions: Pick<Sessions, "find">,
  client: ChunkClient,
  upload: Upload,
): Promise<RunningTurn | Referral> | null {
  if (tenant?.chunks.delegate === undefined) return null;
  const begun = Promise.withResolvers<RunningTurn | Referral>();
  const write = (turn: WriteTurn): Promise<boolean> =>
    new Promise((resolve) => {
      const end: RunningTurn["end"] = (outcome) => {
        // The mount may die before it presents the receipt, and only a sweep would find a chunk of which the node has no note.
        if (outcome === "created" && isOwnSession(sessions, client, upload)) tenant.holds.hold(upload.session, upload.id, true);
        else if (outcome !== "existed") tenant.holds.putBack(upload.id);
        resolve(outcome !== "failed");
      };
      begun.resolve({ turn, end });
    });
  // If the disk fails here, the node's own attempt reports that.
  const refer = (): void => begun.resolve(ONLY_THE_NODE);
  tenant.chunks.delegate(upload.id, upload.bytes, write).finally(refer).catch(discard);
  return begun.promise;
}

/** Whether the session that the upload names has the client's credentials. */
function isOwnSession(sessions: Pick<Sessions, "find">, { tenant, grant }: ChunkClient, upload: Upload): boolean {
  const session = sessions.find(upload.session);
  return session?.tenant === tenant && !session.ended && grantOfMarks(session.marks)?.serial === grant?.serial;
}
