/**
 * Moves a session from one grant to its successor, with its leases, locks, open files, uploads and credit. It takes two steps, each stored
 * with the session, so that either side may crash or fail over at any point:
 *
 *   sessionRenew   names the successor. TLS proves the new grant, and a signature the old one. The old grant still owns the session
 *   hello          by the successor moves the session, and closes the old grant's connections
 *
 * The successor must cover the old grant's scope, so the session has no state that its new holder could not have created. For that reason
 * the old grant may already have expired or been revoked.
 *
 * Every connection then reconnects with the new certificate, as after a node's restart.
 */
import { type GrantedNamespace, scopeOfCertificate, uncovered } from "#common/pki/grant-scope.ts";
import { signerOf } from "#common/pki/renewal-proof.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import { snapshotAddress } from "#common/protocol/model/snapshots.ts";
import { Grant, grantOfMarks, isGrantMark, successorOfMarks } from "#node/coherence/sessions/grant.ts";
import type { Session } from "#node/coherence/sessions/session.ts";
import type { Sessions } from "#node/coherence/sessions/sessions.ts";
import { GrantAccess, ScopeError } from "./grant-access.ts";

/** `access` belongs to the new grant. `ca` is the cluster's CA certificate. @throws NodeError */
export async function nameSuccessor(
  access: GrantAccess,
  { sessionId, proof }: RequestOf<"sessionRenew">,
  sessions: Pick<Sessions, "find">,
  ca: string,
): Promise<void> {
  const { grant: successor, tenant } = access;
  const signer = signerOf(proof, sessionId, successor.serial, ca);
  const scope = signer === null ? null : scopeOfCertificate(signer.toString());
  if (signer === null || scope?.tenant !== tenant.name) throw new ScopeError("not_authorized", "the proof of the old grant is invalid");
  const old = new Grant(scope, { serial: signer.serialNumber.toLowerCase(), expiresAtMs: signer.validToDate.getTime() });
  const oldAccess = new GrantAccess(old, tenant, sessionId);
  // No new grant can name a deleted namespace.
  const exists = ({ ns, snapshot }: GrantedNamespace): boolean => oldAccess.mayRead(snapshot === null ? ns : snapshotAddress(ns, snapshot));
  await oldAccess.whenReady(() => {
    const missing = uncovered(scope, successor.scope).find(exists);
    if (missing !== undefined)
      throw new ScopeError(
        "not_authorized",
        `the new grant has less access to namespace ${tenant.currentName(missing.ns)} than the old one`,
      );
    const session = sessions.find(sessionId);
    if (session === undefined || session.ended || session.marks.has(successor.sessionMark)) return;
    // A client that renews twice without connecting in between signs as the first successor.
    if (successorOfMarks(session.marks)?.serial === old.serial) moveSession(session, old);
    if (grantOfMarks(session.marks)?.serial !== old.serial)
      throw new ScopeError("not_authorized", "the session belongs to other credentials");
    setGrantMarks(session, old.sessionMark, successor.successorMark);
  });
}

/** @throws NodeError */
export function moveSession(session: Session, successor: Grant): void {
  setGrantMarks(session, successor.sessionMark);
  for (const connection of [...session.connections]) connection.close("the session has a new grant");
  // The session keeps counting against the old grant too, whose holder could otherwise reserve the same space again and again.
  successor.writers.set(session.id.toHex(), session.id);
}

function setGrantMarks(session: Session, ...grantMarks: string[]): void {
  const marks = new Set([...[...session.marks].filter((mark) => !isGrantMark(mark)), ...grantMarks]);
  if (marks.symmetricDifference(session.marks).size > 0) session.update({ marks });
}
