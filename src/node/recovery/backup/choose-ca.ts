/**
 * Chooses the CA of a restored directory. It is the latest one that the backup or any other source knows, because a replaced CA may have
 * leaked. A backup has only the certificate, so if no source has the key, the directory gets a new CA.
 */
import { X509Certificate } from "node:crypto";
import { discard } from "#common/discard.ts";
import { type CertificateAndKey, makeCa } from "#common/pki/certificates.ts";
import { isWholeCa, makeNextCa } from "#common/pki/change-ca.ts";
import { isLaterCa } from "#common/transport/tls/replaced-ca.ts";
import type { SiteState } from "./site-state.ts";

export interface ChosenCa {
  readonly ca: CertificateAndKey;
  readonly isNew: boolean;
  /** The source that has a later CA than the backup; absent for the backup's CA, and for a new one. */
  readonly caFrom?: string;
}

/** A failed disk may have changed the time in the certificate's name, which its signature reveals. */
function hasIntactCertificate({ ca }: SiteState): boolean {
  try {
    const certificate = new X509Certificate(ca.cert);
    return certificate.verify(certificate.publicKey);
  } catch (error) {
    return discard(error) ?? false;
  }
}

/** `required` is one of `others`, which must have the key. @throws Error, one line */
export async function chooseCa(backup: SiteState, others: readonly SiteState[], required: SiteState | null): Promise<ChosenCa> {
  const states = [backup, ...others];
  const [first, ...rest] = states.filter(hasIntactCertificate);
  const latest = rest.reduce((best, state) => (isLaterCa(state.ca.cert, best.ca.cert) ? state : best), first ?? backup);
  const { cert } = latest.ca;
  const holder = (required === null ? states : [required]).find(({ ca }) => isWholeCa({ cert, key: ca.key }));
  if (holder !== undefined)
    return { ca: { cert, key: holder.ca.key }, isNew: false, ...(latest === backup ? {} : { caFrom: holder.name }) };
  if (required !== null) {
    const isFormer = hasIntactCertificate(required) && isLaterCa(cert, required.ca.cert);
    const cause = isFormer ? `its CA was replaced, as ${latest.name} shows` : `lacks the key of the CA of ${latest.name}`;
    throw new Error(`${required.name}: ${cause}; give the present pki directory or cluster file, or omit --ca to create a new CA`);
  }
  return { ca: await (first === undefined ? makeCa(backup.cluster, Date.now()) : makeNextCa(latest)), isNew: true };
}
