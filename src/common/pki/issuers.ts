/** Creates a tenant's issuers (issuer-identity.ts), and records them with its certificates. No node has to run. */
import { describeCertificate, issueIssuer } from "./certificates.ts";
import { type IssuedTenant, PkiError, readSigner, replaceRecord, tenantRecord } from "./cluster.ts";
import { lockPki } from "./revoked.ts";

/** Call `record` before the certificate is handed out, or no listing shows it. @throws PkiError if the tenant is unknown or shredded */
export async function createIssuer(directory: string, tenant: string, label: string, lifetimeMs: number): Promise<IssuedTenant> {
  const { cluster, ca } = readSigner(directory, tenant);
  if (tenantRecord(directory, tenant).shredded !== undefined)
    throw new PkiError(`tenant ${tenant} was shredded: no credentials can decrypt its data`);
  const { cert, key } = await issueIssuer(ca, { cluster, tenant, label }, lifetimeMs);
  const { serial, notAfter } = describeCertificate(cert);
  const record = (): void => {
    using _lock = lockPki(directory);
    const before = tenantRecord(directory, tenant);
    replaceRecord(directory, {
      ...before,
      earlier: [...(before.earlier ?? []), { serial, expires: notAfter.toISOString(), issuer: label }],
    });
  };
  return { cluster, tenant, ca: ca.cert, cert, key, record };
}
