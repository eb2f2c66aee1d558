/** A grant's signed consent that one of its sessions moves to another grant. It is useless for any other session or grant. */
import { sign, verify, X509Certificate } from "node:crypto";
import type { RenewalProof } from "#common/protocol/messages.ts";
import type { TlsIdentity } from "#common/transport/transport.ts";

/** No TLS 1.3 signature covers text that starts like this (RFC 8446, section 4.4.3), so the key can serve both. */
const CONTEXT = "kiseki/v4/session-renewal";

function signedBytes(sessionId: Uint8Array, successorSerial: string): Uint8Array {
  return Buffer.from(`${CONTEXT} ${sessionId.toHex()} ${successorSerial.toLowerCase()}`);
}

export function signRenewal({ cert, key }: TlsIdentity, sessionId: Uint8Array, successorSerial: string): RenewalProof {
  return { certificate: new X509Certificate(cert).raw, signature: sign("sha256", signedBytes(sessionId, successorSerial), key) };
}

/** The signer's certificate, which may have expired. null: the signature is invalid, or `ca` did not issue the certificate. */
export function signerOf(proof: RenewalProof, sessionId: Uint8Array, successorSerial: string, ca: string): X509Certificate | null {
  try {
    const signer = new X509Certificate(proof.certificate);
    if (!signer.verify(new X509Certificate(ca).publicKey)) return null;
    return verify("sha256", signedBytes(sessionId, successorSerial), signer.publicKey, proof.signature) ? signer : null;
  } catch {
    return null;
  }
}
