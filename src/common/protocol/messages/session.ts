/** A connection's first request, and those that concern its session or the node as a whole. */
import { bytes, count, type Field, flag, inline, list, oneOf, operation, optional, struct, type TypeOf, text } from "../codec/fields.ts";
import {
  CLIENTS_LISTED_MAX,
  FEATURE_FLAGS_MAX,
  HELLO_NAMESPACES_MAX,
  INSTANCE_ID_BYTES,
  MEMBERS_MAX,
  NAMESPACE_ID_BYTES,
  NAMESPACES_MAX,
} from "../limits.ts";
import { address, countOrNone, namespace, sessionId, shortText } from "./common.ts";

/** HOST_NAME_MAX is 64 on Linux; DNS names have 253. */
const HOST_MAX_LENGTH = 253;
export const hostName = text(HOST_MAX_LENGTH);
export const PROBLEMS_MAX = 64;
/** The busiest tenants, and one entry for all others. */
const TENANTS_MAX = 1_024;

/** meta carries the session. data transfers its chunks. chunks has no session: only chunkPut and chunkGet, at any cluster node. */
export const CLIENT_ROLES = ["meta", "data", "chunks"] as const;
export type ClientRole = (typeof CLIENT_ROLES)[number];

const clientKind = oneOf(["mount", "stage", "command"]);
/** The kind of a session's client: a mount, a staging daemon, or a short-lived command, which does not introduce itself. */
export type ClientKind = TypeOf<typeof clientKind>;

/** The feature flags of protocol 13 (../protocol-13.ts). Between peers of protocol 14, the list means nothing. */
const features = list(shortText, FEATURE_FLAGS_MAX);
const namespaces = list(namespace, HELLO_NAMESPACES_MAX);

const terms = struct({ protocol: count, features: features as Field<readonly string[]> });
/** The protocol version of one connection. */
export type Terms = Readonly<TypeOf<typeof terms>>;

const namespaceState = struct({
  name: namespace,
  /** The id is random, to distinguish namespaces of the same name. */
  id: bytes(NAMESPACE_ID_BYTES),
  /** The newest delta. */
  seq: count,
  /** The newest delta known to be durable. */
  durableSeq: count,
  /** The newest delta that survived every start since the one that hello named; 0 if unknown. */
  recoveredSeq: count,
});
/** A namespace's position on the responding node, as sequence numbers of deltas. */
export type NamespaceState = TypeOf<typeof namespaceState>;

const storeState = struct({
  /** The data directory's instance id, which `kiseki serve --restored` changes. */
  instance: bytes(INSTANCE_ID_BYTES),
  /** Number of the current start, incremented by each. */
  start: count,
  /** Random id of the present start. */
  startId: bytes(INSTANCE_ID_BYTES),
  /** Whether the node knows the start that hello named. It may not after the restore of an older backup. True if hello named none. */
  knowsLastStart: flag,
  /** The namespaces that hello asked about. */
  namespaces: list(namespaceState, NAMESPACES_MAX),
});
/** The identity and the position of a node's data. */
export type StoreState = TypeOf<typeof storeState>;

export const clientInfo = struct({
  session: sessionId,
  tenant: shortText,
  kind: clientKind,
  /** The host's name as reported by the client, or empty. */
  host: hostName,
  /** The namespaces that the client exposes. Empty means all, or not reported. */
  namespaces,
  /** The HOST:PORT of the client's newest connection; empty if it has not connected since the node started. */
  address: shortText,
  version: shortText,
  /** Time since this run of the node first saw the session, and since its last request. */
  sinceMs: count,
  silentMs: count,
  connections: count,
  requests: count,
  /** Encrypted file content. */
  receivedBytes: count,
  sentBytes: count,
});
/** A session, as the node sees it. */
export type ClientInfo = TypeOf<typeof clientInfo>;

const tenantStatus = struct({
  tenant: shortText,
  /** The tenant's used bytes, or null if they have not been counted since the node's start. */
  bytes: countOrNone,
  inodes: countOrNone,
  /** The tenant's byte limit, or null if it has none. */
  limitBytes: countOrNone,
  namespaces: count,
  /** The number of mounts and staging daemons, not commands. */
  clients: count,
  leases: count,
  /** The recovery's progress, sent only while the node waits for sessions. `leftMs` holds if no further one returns. */
  recovery: optional(struct({ returned: count, expected: count, leftMs: count })),
});

export const SESSION_OPS = {
  /** Every release must be able to read the hello of every other, to refuse it clearly. So fields are only appended, and optional. */
  hello: operation(
    1,
    struct(
      {
        /** The newest version that the client speaks. */
        protocol: count,
        sessionId,
        clientVersion: shortText,
        role: oneOf(CLIENT_ROLES),
        /** The startId of the client's last hello response, or empty. */
        lastStart: bytes(0, INSTANCE_ID_BYTES),
        /** The namespaces whose state the client wants to compare with its own. The response omits any that no longer exist. */
        namespaces,
        offer: optional(inline(struct({ oldestProtocol: count, features }))),
        /** The client wants POSIX order. A mount with consistency=cto or writeback_cache does not. */
        usesRanges: optional(flag),
      },
      { ignoresMore: true },
    ),
    struct(
      {
        nodeVersion: shortText,
        cluster: shortText,
        tenant: shortText,
        leaseMs: count,
        resumed: flag,
        store: storeState,
        /** The cluster's nodes, this one first, any of which may own the tenant next. Empty outside a cluster. */
        members: list(address, MEMBERS_MAX),
        /** The response to `offer`, added by common/transport/rpc-server/frame-server.ts. */
        terms: optional(inline(terms)),
      },
      { ignoresMore: true },
    ),
  ),
  ping: operation(2, {}, {}),
  bye: operation(3, {}, {}),
  /** Node to client: the node is about to stop. The client responds once it has synced its changes, so it can then end without a node. */
  stopping: operation(210, {}, {}),
  /** The namespace's current position. `recoveredSeq` equals `seq`. */
  namespaceState: operation(26, { ns: namespace }, { state: namespaceState }),
  /** Describes the client for clientList; it is not verified. `namespaces`: those that it exposes, or empty for all. */
  introduce: operation(70, { kind: clientKind, host: hostName, namespaces }, {}),
  /** The tenant's busiest sessions, out of `total`. `all` selects every tenant, and requires the CA's holder. */
  clientList: operation(71, { all: flag }, { clients: list(clientInfo, CLIENTS_LISTED_MAX), total: count }),
  /** The node's health and the tenant's usage. `all` selects every tenant, and requires the CA's holder. No `problems` means healthy. */
  nodeStatus: operation(
    72,
    { all: flag },
    {
      upMs: count,
      problems: list(shortText, PROBLEMS_MAX),
      totalBytes: count,
      freeBytes: count,
      tenants: list(tenantStatus, TENANTS_MAX),
      /** The space that a rewrite would free. It is sent only with `all`, and only if kiseki serve --rewrite-metadata would pay. */
      rewriteGainBytes: optional(count),
    },
  ),
};
