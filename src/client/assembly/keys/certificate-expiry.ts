/** Warns before a client's certificate expires. */
import { X509Certificate } from "node:crypto";
import type { Credentials } from "#client/crypto/credentials.ts";
import type { Logger } from "#common/log.ts";
import { issuerOfCertificate } from "#common/pki/issuer-identity.ts";

const DAY_MS = 86_400_000;
/** Within this many days of expiry, a mount warns at startup and daily. */
const WARNING_DAYS = 30;

/** The expiry of a PEM certificate. */
export function certificateEnd(cert: string): Date {
  return new X509Certificate(cert).validToDate;
}

/**
 * The warning about a certificate's expiry, or null if that is more than WARNING_DAYS away. A grant is meant to expire: see
 * ../credentials/expiry.ts.
 */
export function expiryWarning({ tenant, cert, grant }: Pick<Credentials, "tenant" | "cert" | "grant">, now = Date.now()): string | null {
  const end = certificateEnd(cert);
  const leftMs = end.getTime() - now;
  if (grant !== undefined || leftMs > WARNING_DAYS * DAY_MS) return null;
  const date = end.toISOString().slice(0, 16).replace("T", " ");
  const when = leftMs <= 0 ? `expired on ${date} UTC` : `expire in ${Math.ceil(leftMs / DAY_MS)} days, on ${date} UTC`;
  const command =
    issuerOfCertificate(cert) === null
      ? `renew ${tenant} --ca DIR --credentials FILE`
      : `issuer ${tenant} --ca DIR --credentials FILE --out NEW`;
  return `the credentials of tenant ${tenant} ${when}; on the storage node's host, run: kiseki tenant ${command}, and put the new file in the old one's place`;
}

/** Logs the warning about the current credentials, now and daily. Returns a function that stops it. */
export function watchExpiry(current: () => Pick<Credentials, "tenant" | "cert" | "grant">, log: Logger): () => void {
  const warn = (): void => {
    const credentials = current();
    const warning = expiryWarning(credentials);
    if (warning !== null) log.warn({ expires: certificateEnd(credentials.cert).toISOString() }, warning);
  };
  warn();
  const timer = setInterval(warn, DAY_MS);
  timer.unref();
  return () => clearInterval(timer);
}
