/**
 * An issuer, as the URIs in its certificate's subjectAltName:
 *
 *     spiffe://<cluster>/issuer/<tenant>   not /tenant/, so that a node without issuers refuses the certificate, and does not let it shred
 *     kiseki:label/<label>                 optional
 *
 * The certificate is no CA. An issuer asks a node to sign each grant.
 */
import { X509Certificate } from "node:crypto";
import { TENANT_NAME_PATTERN } from "#common/protocol/limits.ts";
import { ISSUER_URI, uriNames } from "#common/transport/tls/tcp-tls-identity.ts";
import { LABEL_PREFIX } from "./grant-scope.ts";

export interface IssuerIdentity {
  readonly cluster: string;
  readonly tenant: string;
  /** Names the issuer in listings and in the audit log, or is empty. */
  readonly label: string;
}

export function urisOfIssuer({ cluster, tenant, label }: IssuerIdentity): string[] {
  return [`spiffe://${cluster}/issuer/${tenant}`, ...(label === "" ? [] : [LABEL_PREFIX + label])];
}

/**
 * The issuer that a certificate's URIs name, or null if they name none. A URI that is not understood may be a restriction of a later
 * release, so it makes the certificate invalid.
 */
export function issuerOfUris([first = "", second = LABEL_PREFIX, ...rest]: readonly string[]): IssuerIdentity | null {
  const [, cluster, tenant] = ISSUER_URI.exec(first) ?? [];
  if (cluster === undefined || tenant === undefined || !TENANT_NAME_PATTERN.test(tenant)) return null;
  return second.startsWith(LABEL_PREFIX) && rest.length === 0 ? { cluster, tenant, label: second.slice(LABEL_PREFIX.length) } : null;
}

/** The issuer's identity, or null if the certificate is not an issuer's. @throws Error if `pem` is no certificate */
export function issuerOfCertificate(pem: string): IssuerIdentity | null {
  return issuerOfUris(uriNames(new X509Certificate(pem).subjectAltName));
}
