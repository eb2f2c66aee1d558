/** A certificate authority and a tenant. Creating them takes real asynchronous work, so all runs share them. */
import { join } from "node:path";
import { createTenant, ensureCluster, issueForTenant } from "#common/pki/cluster.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";

export interface Site {
  readonly cluster: string;
  readonly tenant: string;
  readonly identity: TlsIdentity;
  /** The CA's holder, who may change limits and grants. */
  readonly operator: TlsIdentity;
  /** To be copied into a node's data directory, as `pki`. */
  readonly pkiDirectory: string;
}

export async function createSite(directory: string): Promise<Site> {
  const pkiDirectory = join(directory, "pki");
  const { cluster } = await ensureCluster(pkiDirectory, "node");
  const { tenant, ca, cert, key, record } = await createTenant(pkiDirectory, "tenant", 365);
  record();
  return { cluster, tenant, identity: { ca, cert, key }, operator: await issueForTenant(pkiDirectory, tenant), pkiDirectory };
}
