/** The owner's handler of allowanceRenew: it takes the reported uploads, and replaces the node's allowance (./allowances.ts). */
import { scopeOfUris } from "#common/pki/grant-scope.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { AllowanceRenewal, ReportedUpload, ResponseOf } from "#common/protocol/messages.ts";
import { GrantAccess } from "#node/access/grant-access.ts";
import type { Grants } from "#node/access/grants.ts";
import type { Receipts } from "#node/cluster/chunks/receipts.ts";
import { type Grant, grantOfMarks } from "#node/coherence/sessions/grant.ts";
import type { Sessions } from "#node/coherence/sessions/sessions.ts";
import { ALLOWANCE_VALID_MS, type RecallAllowance } from "#node/space/allowances.ts";
import type { GrantSpace } from "#node/space/grant-space.ts";
import type { Tenant } from "#node/tenant/tenant.ts";

export interface RenewalParts {
  readonly receipts: Receipts;
  readonly grants: Pick<Grants, "of" | "ending">;
  readonly sessions: Pick<Sessions, "find">;
}

/** `holder.nodes` is the number of nodes that may ask. @throws NodeError */
export async function renewAllowance(
  parts: RenewalParts,
  tenant: Tenant,
  request: AllowanceRenewal,
  holder: { readonly nodes: number; readonly recall: RecallAllowance },
): Promise<ResponseOf<"allowanceRenew">> {
  const grant = grantOf(parts, request);
  const serial = grant?.serial ?? "";
  const { allowances, credits } = tenant.space;
  // The returned allowance covers the uploads until they are counted.
  await Promise.all(request.uploads.map((upload) => takeUpload(parts, tenant, grant, upload)));
  const isOffered = request.wantsMore && (grant === null || parts.grants.ending(grant) === null);
  if (isOffered && credits.before(placeholderSession(serial)) !== null)
    throw new NodeError("not_found", "the sessions of the previous owner have not declared their credit yet");
  let bound: GrantSpace | undefined;
  let ofTenant = 0;
  while (isOffered) {
    bound = await boundOf(tenant, grant, placeholderSession(serial));
    const unreserved = tenant.space.unreservedBytes();
    if (!(unreserved instanceof Promise)) {
      ofTenant = unreserved;
      break;
    }
    await unreserved;
  }
  allowances.end(request.returnedId);
  const ofGrant = bound?.unreservedBytes() ?? Number.POSITIVE_INFINITY;
  const bytes = allowances.offer(serial, { ofTenant, ofGrant }, request.keptBytes, holder.nodes);
  const id = bytes + request.keptBytes === 0 ? 0 : allowances.add(serial, bytes + request.keptBytes, holder.recall);
  return { id, bytes, validMs: ALLOWANCE_VALID_MS };
}

/** @throws NodeError "bad_request" */
function grantOf({ grants }: RenewalParts, { tenant, grant }: AllowanceRenewal): Grant | null {
  if (grant === null) return null;
  const scope = scopeOfUris(grant.uris);
  if (scope?.tenant !== tenant) throw new NodeError("bad_request", `the grant ${grant.serial} is not one of tenant ${tenant}`);
  return grants.of(scope, grant);
}

async function boundOf(tenant: Tenant, grant: Grant | null, session: Uint8Array): Promise<GrantSpace | undefined> {
  if (grant === null) return undefined;
  const access = new GrantAccess(grant, tenant, session);
  return await access.whenReady(() => access.space());
}

/** Counts the upload as if its session had presented the receipt, unless it has. */
async function takeUpload(parts: RenewalParts, tenant: Tenant, grant: Grant | null, upload: ReportedUpload): Promise<void> {
  const { receipts, sessions } = parts;
  if (receipts.isSpent(upload.receipt)) return;
  const named = sessions.find(upload.session);
  // A client must not use up the credit of others.
  const isOwn = named === undefined || grantOfMarks(named.marks)?.serial === grant?.serial;
  const session = isOwn ? upload.session.slice() : placeholderSession(grant?.serial ?? "");
  const bound = await boundOf(tenant, grant, session);
  const stored = receipts.check(tenant.name, upload.id, upload.receipt);
  if (stored === null || stored.existed) return;
  await tenant.takeChunk(session, upload.id, stored, bound, true).catch((error: unknown) => {
    // The limit was lowered, or the store has failed. The chunk is garbage now.
    if (!(error instanceof NodeError)) throw error;
  });
}

/** A session id that is too long for any client to name. */
function placeholderSession(serial: string): Uint8Array {
  return Buffer.from(`uploads without a session ${serial}`);
}
