/** Reads a peer's identity from its certificate, and diagnoses problems with our own. */
import { X509Certificate } from "node:crypto";
import type { Peer, TlsIdentity } from "../transport.ts";

/** The URI that the cluster's CA issues only to storage nodes. */
const NODE_URI = /^spiffe:\/\/[^/]+\/node\/[^/]+$/;
/** Matches the URI of a tenant's issuer of grants. Its groups are the cluster and the tenant. */
export const ISSUER_URI = /^spiffe:\/\/([^/]+)\/issuer\/([^/]+)$/;

/** The names of a certificate that the TLS layer has already verified. */
export function peerOf(certificate: X509Certificate): Peer {
  return {
    sanUris: uriNames(certificate.subjectAltName),
    serial: certificate.serialNumber,
    expiresAtMs: certificate.validToDate.getTime(),
  };
}

export function isIssuer(peer: Peer): boolean {
  return ISSUER_URI.test(peer.sanUris[0] ?? "");
}

export function isNode(peer: Peer): boolean {
  return peer.sanUris.some((uri) => NODE_URI.test(uri));
}

/**
 * The URI names in the text form of a subjectAltName ("DNS:a, URI:b"). A name with a comma, quote or control character is quoted and
 * escaped (CVE-2021-44532). Ours have none, so such names are skipped, not decoded.
 */
export function uriNames(subjectAltName: string | undefined): string[] {
  if (subjectAltName === undefined) return [];
  const uris: string[] = [];
  for (const name of subjectAltName.split(", ")) {
    if (name.startsWith("URI:") && !name.includes('"')) uris.push(name.slice("URI:".length));
  }
  return uris;
}

/**
 * Why a peer would refuse this identity, or null. Under TLS 1.3 the client finishes its handshake before the server checks its certificate,
 * and often sees only a closed connection. This finds the reason to report.
 */
export function identityProblem(tls: TlsIdentity, now: Date = new Date()): string | null {
  let own: X509Certificate;
  let ca: X509Certificate;
  try {
    own = new X509Certificate(tls.cert);
    ca = new X509Certificate(tls.ca);
  } catch (error) {
    return `a certificate cannot be read: ${String(error)}`;
  }
  if (now > own.validToDate) return `our certificate expired on ${own.validToDate.toISOString()}`;
  if (now < own.validFromDate) return `our certificate is valid only from ${own.validFromDate.toISOString()}: check the clock`;
  if (!own.verify(ca.publicKey)) return "our certificate was not issued by the cluster's CA";
  return null;
}

/** Whether the certificate has expired, by the local clock. */
export function isExpired(tls: TlsIdentity): boolean {
  return Date.now() > new X509Certificate(tls.cert).validToDate.getTime();
}

/** The message for an OpenSSL certificate error. */
export function verifyErrorText(whose: string, code: string | undefined, message: string): string {
  switch (code) {
    case "CERT_HAS_EXPIRED":
      return `${whose} certificate has expired`;
    case "CERT_NOT_YET_VALID":
      return `${whose} certificate is not valid yet: check the clocks`;
    case "SELF_SIGNED_CERT_IN_CHAIN":
    case "DEPTH_ZERO_SELF_SIGNED_CERT":
    case "UNABLE_TO_GET_ISSUER_CERT":
    case "UNABLE_TO_GET_ISSUER_CERT_LOCALLY":
    case "UNABLE_TO_VERIFY_LEAF_SIGNATURE":
    case "CERT_SIGNATURE_FAILURE":
      return `${whose} certificate was not issued by the cluster's CA (${message})`;
    default:
      return `${whose} certificate: ${message}`;
  }
}
