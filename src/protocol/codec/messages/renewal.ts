/** Codecs for the renewal of credentials. */
import { KIB, SESSION_ID_BYTES } from "../../limits.ts";
import type { RequestOf, ResponseOf } from "../../messages.ts";
import { bytes, count, tuple } from "../fields.ts";

/** A grant's certificate fits into one TLS record of 16 KiB. */
const CERTIFICATE_MAX_BYTES = 32 * KIB;
/** One of ECDSA P-256 has at most 72 bytes. */
const SIGNATURE_MAX_BYTES = KIB;

function renewalFields([sessionId, certificate, signature]: readonly unknown[]): [Uint8Array, Uint8Array, Uint8Array] {
  return [
    bytes(sessionId, SESSION_ID_BYTES, SESSION_ID_BYTES, "session id"),
    bytes(certificate, 1, CERTIFICATE_MAX_BYTES, "certificate"),
    bytes(signature, 1, SIGNATURE_MAX_BYTES, "signature"),
  ];
}

function noFields(fields: unknown[], what: string): Record<string, never> {
  tuple(fields, 0, what);
  return {};
}

export const renewalCodecs = {
  nodeTime: {
    encodeRequest: (): unknown[] => [],
    decodeRequest: (f: unknown[]): RequestOf<"nodeTime"> => noFields(f, "nodeTime"),
    encodeResponse: (a: ResponseOf<"nodeTime">): unknown[] => [count(a.nowMs, "time")],
    decodeResponse: (f: unknown[]): ResponseOf<"nodeTime"> => ({ nowMs: count(tuple(f, 1, "nodeTime response")[0], "time") }),
  },
  sessionRenew: {
    encodeRequest: ({ sessionId, proof }: RequestOf<"sessionRenew">): unknown[] =>
      renewalFields([sessionId, proof.certificate, proof.signature]),
    decodeRequest: (f: unknown[]): RequestOf<"sessionRenew"> => {
      const [sessionId, certificate, signature] = renewalFields(tuple(f, 3, "sessionRenew"));
      return { sessionId, proof: { certificate, signature } };
    },
    encodeResponse: (): unknown[] => [],
    decodeResponse: (f: unknown[]): ResponseOf<"sessionRenew"> => noFields(f, "sessionRenew response"),
  },
};
