/**
 * A tenant's issuer (common/pki/issuer-identity.ts) has the access of the tenant's own certificate, except to destroy or rotate its keys. It may also
 * have grants signed, revoke them, and limit namespaces. The handlers in ../serving/rpc/handlers/ check that, and this file checks a wanted grant.
 */
import { certifyGrant, describeCertificate, importPublicKey } from "#common/pki/certificates.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { type GrantedNamespace, LABEL_PATTERN } from "#common/pki/grant-scope.ts";
import type { StoredGrant } from "#common/pki/stored-grant.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { RequestOf } from "#common/protocol/messages.ts";
import type { Tenant } from "#node/tenant/tenant.ts";

export interface Issuer {
  readonly serial: string;
  readonly expiresAtMs: number;
  readonly label: string;
}

type Wanted = RequestOf<"grantIssue">;
type Found = GrantedNamespace & { readonly snapshotName: string };

/** `what` completes "an issuer cannot". */
export function beyondIssuer(what: string, remedy: "the CA" | "the tenant's own credentials"): NodeError {
  return new NodeError("not_authorized", `an issuer cannot ${what}; use ${remedy}`);
}

/** The node reads each id and name itself. @throws NodeError */
async function find(tenant: Tenant, { ns, isWritable, snapshot }: Wanted["namespaces"][number]): Promise<Found> {
  const { shard } = tenant.namespace(ns);
  const id = (await shard.state()).id.toHex();
  if (snapshot === null) return { ns, id, isWritable, snapshot, snapshotName: "" };
  if (isWritable) throw new NodeError("bad_request", "a snapshot is read-only");
  const found = (await shard.snapshots()).find((one) => one.id === snapshot);
  if (found === undefined) throw new NodeError("not_found", `namespace ${tenant.currentName(ns)} has no snapshot ${snapshot}`);
  return { ns, id, isWritable, snapshot, snapshotName: found.name };
}

/** Signs with the CA in `pki`. The tenant is that of the issuer's certificate. @throws NodeError, PkiError */
export async function signGrant(
  { pki, serialSuffix }: { pki: string; serialSuffix: string },
  tenant: Tenant,
  issuer: Issuer,
  wanted: Wanted,
): Promise<{ certificate: string; record: StoredGrant }> {
  const { label, lifetimeMs } = wanted;
  // The label becomes a name in the certificate, where other characters could pass for a second name.
  if (label !== "" && !LABEL_PATTERN.test(label)) throw new NodeError("bad_request", `a label must be like ${LABEL_PATTERN}`);
  const distinct = new Set(wanted.namespaces.map(({ ns }) => ns)).size;
  if (distinct === 0 || distinct < wanted.namespaces.length)
    throw new NodeError("bad_request", "a grant needs at least one namespace, and names each once");
  const publicKey = await importPublicKey(wanted.publicKey);
  if (publicKey === null) throw new NodeError("bad_request", "expected a public key of ECDSA P-256");
  const namespaces = await Promise.all(wanted.namespaces.map((one) => find(tenant, one)));

  const { cluster, ca } = readCluster(pki);
  const createdMs = Date.now();
  const rights = wanted.allowsSnapshots === true && { allowsSnapshots: true };
  const scope = { cluster, tenant: tenant.name, label, namespaces, ...rights };
  const certificate = await certifyGrant({ ...ca, serialSuffix }, publicKey, scope, Math.min(createdMs + lifetimeMs, issuer.expiresAtMs));
  const { serial, notAfter } = describeCertificate(certificate);
  const listed = namespaces.map(({ ns, isWritable, snapshotName }) => ({
    name: tenant.currentName(ns),
    isWritable,
    snapshot: snapshotName,
    ns,
  }));
  return {
    certificate,
    record: { serial, label, createdMs, expiresMs: notAfter.getTime(), namespaces: listed, ...rights, issuer: issuer.serial },
  };
}
