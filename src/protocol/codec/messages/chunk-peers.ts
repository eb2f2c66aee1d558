/** Codecs for the requests of ../../model/chunk-peers.ts. */

import { ADDRESS_MAX_LENGTH, RECEIPT_BYTES, SESSION_ID_BYTES } from "../../limits.ts";
import type { RequestOf, ResponseOf } from "../../messages.ts";
import { type AllowanceRenewal, LOOKUP_IDS_MAX, REPORTED_UPLOADS_MAX, type ReportedUpload } from "../../model/chunk-peers.ts";
import { GRANTED_NAMESPACES_MAX } from "../../model/grants.ts";
import { bytes, chunkId, count, each, flag, items, namespaceName, text, tuple } from "../fields.ts";

/** Of a serial number, a namespace's id, or a URI of a grant. */
const TEXT_MAX_LENGTH = 512;
/** One for the tenant, one for each namespace, and one for the label. */
const URIS_MAX = GRANTED_NAMESPACES_MAX + 2;

const word = (value: unknown): string => text(value, TEXT_MAX_LENGTH, "text");
const ids = (value: unknown): Uint8Array[] => each(items(value, LOOKUP_IDS_MAX, "chunk ids"), chunkId);
const found = (value: unknown): boolean[] => each(items(value, LOOKUP_IDS_MAX, "found"), (one) => flag(one, "found"));
const uris = (value: unknown): string[] => each(items(value, URIS_MAX, "URIs"), word);
const session = (value: unknown): Uint8Array => bytes(value, SESSION_ID_BYTES, SESSION_ID_BYTES, "session id");
const receipt = (value: unknown): Uint8Array => bytes(value, RECEIPT_BYTES, RECEIPT_BYTES, "receipt");

function decodeGrant(value: unknown): AllowanceRenewal["grant"] {
  if (value === null) return null;
  const t = tuple(value, 3, "grant");
  return { serial: word(t[0]), expiresAtMs: count(t[1], "expiresAtMs"), uris: uris(t[2]) };
}

function decodeUpload(value: unknown): ReportedUpload {
  const t = tuple(value, 3, "upload");
  return { session: session(t[0]), id: chunkId(t[1]), receipt: receipt(t[2]) };
}

// Tenant and namespace names have the same syntax.
export const chunkPeerCodecs = {
  chunkLookup: {
    encodeRequest: (r: RequestOf<"chunkLookup">): unknown[] => [
      namespaceName(r.tenant),
      each(items(r.namespaces, GRANTED_NAMESPACES_MAX, "namespaces"), ({ ns, id }) => [namespaceName(ns), word(id)]),
      flag(r.isCurrent, "isCurrent"),
      ids(r.ids),
    ],
    decodeRequest: (f: unknown[]): RequestOf<"chunkLookup"> => ({
      tenant: namespaceName(tuple(f, 4, "chunkLookup")[0]),
      namespaces: each(items(f[1], GRANTED_NAMESPACES_MAX, "namespaces"), (entry) => {
        const t = tuple(entry, 2, "namespace");
        return { ns: namespaceName(t[0]), id: word(t[1]) };
      }),
      isCurrent: flag(f[2], "isCurrent"),
      ids: ids(f[3]),
    }),
    encodeResponse: (a: ResponseOf<"chunkLookup">): unknown[] => [found(a.found), flag(a.isComplete, "isComplete")],
    decodeResponse: (f: unknown[]): ResponseOf<"chunkLookup"> => ({
      found: found(tuple(f, 2, "chunkLookup response")[0]),
      isComplete: flag(f[1], "isComplete"),
    }),
  },
  allowanceRenew: {
    encodeRequest: (r: RequestOf<"allowanceRenew">): unknown[] => [
      namespaceName(r.tenant),
      r.grant && [word(r.grant.serial), count(r.grant.expiresAtMs, "expiresAtMs"), uris(r.grant.uris)],
      text(r.holder, ADDRESS_MAX_LENGTH, "holder"),
      count(r.returnedId, "returnedId"),
      each(items(r.uploads, REPORTED_UPLOADS_MAX, "uploads"), (one) => [session(one.session), chunkId(one.id), receipt(one.receipt)]),
      count(r.keptBytes, "keptBytes"),
      flag(r.wantsMore, "wantsMore"),
    ],
    decodeRequest: (f: unknown[]): RequestOf<"allowanceRenew"> => ({
      tenant: namespaceName(tuple(f, 7, "allowanceRenew")[0]),
      grant: decodeGrant(f[1]),
      holder: text(f[2], ADDRESS_MAX_LENGTH, "holder"),
      returnedId: count(f[3], "returnedId"),
      uploads: each(items(f[4], REPORTED_UPLOADS_MAX, "uploads"), decodeUpload),
      keptBytes: count(f[5], "keptBytes"),
      wantsMore: flag(f[6], "wantsMore"),
    }),
    encodeResponse: (a: ResponseOf<"allowanceRenew">): unknown[] => [
      count(a.id, "id"),
      count(a.bytes, "bytes"),
      count(a.validMs, "validMs"),
    ],
    decodeResponse: (f: unknown[]): ResponseOf<"allowanceRenew"> => ({
      id: count(tuple(f, 3, "allowanceRenew response")[0], "id"),
      bytes: count(f[1], "bytes"),
      validMs: count(f[2], "validMs"),
    }),
  },
  allowanceRecall: {
    encodeRequest: (r: RequestOf<"allowanceRecall">): unknown[] => [namespaceName(r.tenant), word(r.serial)],
    decodeRequest: (f: unknown[]): RequestOf<"allowanceRecall"> => ({
      tenant: namespaceName(tuple(f, 2, "allowanceRecall")[0]),
      serial: word(f[1]),
    }),
    encodeResponse: (): unknown[] => [],
    decodeResponse: (f: unknown[]): ResponseOf<"allowanceRecall"> => {
      tuple(f, 0, "allowanceRecall response");
      return {};
    },
  },
};
