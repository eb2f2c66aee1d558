/** Requests between cluster nodes: a replica copies a tenant, and a node that transfers its chunks consults its replicas and its owner. */
import { bytes, count, flag, integer, list, nullable, operation, optional, struct, type TypeOf, text } from "../codec/fields.ts";
import { COPY_PART_MAX_BYTES, RECEIPT_BYTES } from "../limits.ts";
import { address, chunkId, namespace, namespaceName, sessionId } from "./common.ts";
import { GRANTED_NAMESPACES_MAX } from "./grants.ts";
import { wrappedKeys } from "./keys.ts";

/** Chunks in one lookup. */
export const LOOKUP_IDS_MAX = 256;
/** Uploads in one report: about 350 KiB. */
export const REPORTED_UPLOADS_MAX = 4_096;
/** A grant has one URI for the tenant, one for each namespace, and one for the label. */
const URIS_MAX = GRANTED_NAMESPACES_MAX + 2;

/** A serial number, a namespace's id, or a URI of a grant. */
const word = text(512);

const lookup = struct({
  tenant: namespaceName,
  /** The namespaces to search, each with its original name and its id in hexadecimal. Empty: all namespaces of the tenant. */
  namespaces: list(struct({ ns: namespaceName, id: word }), GRANTED_NAMESPACES_MAX),
  /** Whether only present references count. Otherwise former ones count too, until garbage collection forgets them. */
  isCurrent: flag,
  ids: list(chunkId, LOOKUP_IDS_MAX),
});
export type ChunkLookup = TypeOf<typeof lookup>;

const lookupResult = struct({
  /** For each id, whether one of the namespaces refers to it. */
  found: list(flag, LOOKUP_IDS_MAX),
  /** Whether the node has all the namespaces. If not, a chunk that it has not found may be referenced. */
  isComplete: flag,
});
export type LookupResult = TypeOf<typeof lookupResult>;

const upload = struct({ session: sessionId, id: chunkId, receipt: bytes(RECEIPT_BYTES) });
/** A chunk that a chunk server has created, for the session that the client named in hello. */
export type ReportedUpload = TypeOf<typeof upload>;

const renewal = struct({
  tenant: namespaceName,
  /** The grant, or null for the tenant's own credentials. `uris` is its scope, as in its certificate. */
  grant: nullable(struct({ serial: word, expiresAtMs: count, uris: list(word, URIS_MAX) })),
  /** The node that asks. */
  holder: address,
  /** The allowance that ends with this request; 0: none. */
  returnedId: count,
  uploads: list(upload, REPORTED_UPLOADS_MAX),
  /** The bytes that the node has admitted and not yet reported. The next allowance covers them in any case. */
  keptBytes: count,
  wantsMore: flag,
});
export type AllowanceRenewal = TypeOf<typeof renewal>;

export const PEER_OPS = {
  /** A tenant's wrapped data keys. */
  replicaKeys: operation(80, { tenant: namespace }, { keys: wrappedKeys }),
  /** The list of keys that the owner is about to commit. The replica responds when it is durable. */
  replicaOffer: operation(82, { tenant: namespaceName, keys: wrappedKeys }, {}),
  /**
   * Returns part of a namespace's database as the body. Offset 0 creates a new copy, from which the same connection reads the later parts.
   * `seq` is its newest delta. The checksums of its pages, if it has any, follow as `sumsBytes` further bytes.
   */
  replicaCopy: operation(
    81,
    { tenant: namespace, ns: namespace, offset: count, length: integer(1, COPY_PART_MAX_BYTES) },
    { seq: count, totalBytes: count, sumsBytes: optional(count) },
  ),
  chunkLookup: operation(170, lookup, lookupResult),
  /** Asks the owner for an allowance: see node/space/allowances.ts. `bytes` may be admitted beyond those kept. `id` is 0 if both are 0. */
  allowanceRenew: operation(171, renewal, { id: count, bytes: count, validMs: count }),
  /**
   * The owner recalls an allowance. The node responds when it has returned its allowance. An empty `serial` stands for the tenant's own
   * credentials.
   */
  allowanceRecall: operation(172, { tenant: namespaceName, serial: word }, {}),
};
