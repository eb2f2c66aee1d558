/** The requests with which a running client follows the expiry of its credentials, and moves its session to a new grant. */

export const RENEWAL_FEATURE = "renewal";

/** See pki/renewal-proof.ts. */
export interface RenewalProof {
  /** The old grant's, in DER. */
  certificate: Uint8Array;
  signature: Uint8Array;
}

export interface RenewalMessages {
  /** Milliseconds since 1970. This clock decides when credentials expire. */
  nodeTime: { request: Record<string, never>; response: { nowMs: number } };
  /**
   * Sent with the new grant, on a connection of another session. The session moves at the new grant's first hello for it. Also succeeds if
   * the session has ended or moved already. Fails with "not_authorized" for an invalid proof, or if the new grant is narrower.
   */
  sessionRenew: { request: { sessionId: Uint8Array; proof: RenewalProof }; response: Record<string, never> };
}
