/** A certificate authority and its tenants. Creating them takes real asynchronous work, so all runs share them. */
import { join } from "node:path";
import { createTenant, ensureCluster, issueForTenant } from "#common/pki/cluster.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";

const CERTIFICATE_DAYS = 365;

export interface Site {
  readonly cluster: string;
  readonly tenant: string;
  readonly identity: TlsIdentity;
  /** The CA's holder, who may change limits and grants. */
  readonly operator: TlsIdentity;
  /** By name, the tenants that have no mounts. */
  readonly otherTenants: ReadonlyMap<string, TlsIdentity>;
  /** To be copied into a node's data directory, as `pki`. */
  readonly pkiDirectory: string;
}

export async function createSite(directory: string, otherTenantCount: number): Promise<Site> {
  const pkiDirectory = join(directory, "pki");
  const { cluster } = await ensureCluster(pkiDirectory, "node");
  const { tenant, ca, cert, key, record } = await createTenant(pkiDirectory, "tenant", CERTIFICATE_DAYS);
  record();
  const otherTenants = new Map<string, TlsIdentity>();
  for (let i = 0; i < otherTenantCount; i++) {
    const other = await createTenant(pkiDirectory, `other${i}`, CERTIFICATE_DAYS);
    other.record();
    otherTenants.set(other.tenant, other);
  }
  return { cluster, tenant, identity: { ca, cert, key }, operator: await issueForTenant(pkiDirectory, tenant), otherTenants, pkiDirectory };
}
