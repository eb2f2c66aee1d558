/** Gives a pki directory another CA of the same cluster. No node may serve from the directory meanwhile. Each step can be repeated. */

import { createPrivateKey, X509Certificate } from "node:crypto";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { orDefault } from "#common/or-default.ts";
import { replaceFileSync } from "#common/process/replace-file.ts";
import { replacedAtMsOf } from "#common/transport/tls/replaced-ca.ts";
import { type CertificateAndKey, makeCa } from "./certificates.ts";
import { listTenants } from "./cluster.ts";
import { laterThan } from "./cutoff.ts";
import { GrantRecords } from "./grant-records.ts";
import { revocationLine } from "./revocation-lines.ts";
import { serialsOfTenant } from "./revoke.ts";
import { appendRevoked } from "./revoked.ts";

export function makeNextCa({ cluster, ca }: { readonly cluster: string; readonly ca: CertificateAndKey }): Promise<CertificateAndKey> {
  return makeCa(cluster, laterThan(replacedAtMsOf(ca.cert)));
}

/** Whether the certificate and the key are intact, and belong together. */
export function isWholeCa({ cert, key }: CertificateAndKey): boolean {
  return orDefault(false, () => new X509Certificate(cert).checkPrivateKey(createPrivateKey(key)));
}

/** TLS refuses the former CA's certificates anyway. Revoking them keeps the listings true, and ends the sessions of grants. */
export function revokeRecorded(directory: string): void {
  const lines = new Map<string, string>();
  for (const { tenant } of listTenants(directory))
    for (const serial of serialsOfTenant(directory, tenant)) lines.set(serial, revocationLine(serial, tenant));
  using records = new GrantRecords(directory);
  for (const { tenant, record } of records.all()) lines.set(record.serial, revocationLine(record.serial, tenant, record.expiresMs));
  appendRevoked(directory, lines);
}

/** The certificate is written last, so a directory that has it is complete. The node issues its own certificate at its next start. */
export function installCa(directory: string, { cert, key }: CertificateAndKey): void {
  rmSync(join(directory, "node.crt"), { force: true });
  replaceFileSync(join(directory, "ca.key"), key, { mode: "owned" });
  replaceFileSync(join(directory, "ca.crt"), cert, { mode: "owned" });
}
