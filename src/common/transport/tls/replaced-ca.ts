/**
 * A CA from `kiseki certificate replace-ca` has the time of that replacement in its name. The time grows with each replacement, whatever the
 * clock says. It orders the CAs of a cluster and explains a refusal, but never makes a peer trusted.
 */
import { X509Certificate } from "node:crypto";

const REPLACED_AT = /^OU=replaced (\d{1,15})$/m;
const COMMON_NAME = /^CN=.*$/m;
/** This text is part of each explanation. */
export const CA_REPLACED = "the cluster's CA was replaced";

export function caName(cluster: string, replacedAtMs: number): string {
  return `O=kiseki,${replacedAtMs === 0 ? "" : `OU=replaced ${replacedAtMs},`}CN=kiseki cluster ${cluster}`;
}

function timeIn(name: string): number {
  return Number(REPLACED_AT.exec(name)?.[1] ?? 0);
}

/** `ca` is a certificate in PEM. Returns 0 for a cluster's first CA. */
export function replacedAtMsOf(ca: string): number {
  return timeIn(new X509Certificate(ca).subject);
}

/** Compares two certificates in PEM, whose line ends may differ. */
export function isSameCa(one: string, other: string): boolean {
  return one.replace(/\s/g, "") === other.replace(/\s/g, "");
}

/** Whether `next` is a later CA of the same cluster than `former`. Both are certificates in PEM. */
export function isLaterCa(next: string, former: string): boolean {
  return isLaterName(new X509Certificate(next).subject, new X509Certificate(former).subject);
}

function isLaterName(next: string, former: string): boolean {
  return COMMON_NAME.exec(next)?.[0] === COMMON_NAME.exec(former)?.[0] && timeIn(next) > timeIn(former);
}

/** Explains a failed handshake between the holders of two CAs of one cluster, or returns null. `ownCa` is in PEM. */
export function replacedCaText(side: "client" | "node", ownCa: string, peer: X509Certificate | undefined): string | null {
  if (peer === undefined) return null;
  const own = new X509Certificate(ownCa).subject;
  const [client, node] = side === "client" ? [own, peer.issuer] : [peer.issuer, own];
  if (isLaterName(node, client))
    return `${CA_REPLACED}, and the client's credentials are from a former one; run kiseki tenant renew, or get a new grant, issuer or copy of pki`;
  if (isLaterName(client, node))
    return `${CA_REPLACED}, but the node has a former one, as after the restore of an older backup; run kiseki certificate replace-ca there`;
  return null;
}
