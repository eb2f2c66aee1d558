/**
 * The protocol between client and storage node: the operations, and the type of each request and response.
 *
 *   codec/                        encodes and validates a message; frame.ts frames it
 *   negotiation.ts, features.ts   agree on a version and on feature flags in hello
 *   response-checks.ts            rejects responses that do not match their request
 *   model/                        logic that client and node share: record keys, lock ranges, the cache policy
 *   fabric/                       RDMA providers and options
 *   address.ts                    parses and formats HOST:PORT
 *
 * A connection starts with hello. No client message names the tenant, which comes from the certificate. A shard is an ordered map from
 * binary keys (model/record-keys.ts) to records, whose values the node never decrypts.
 */

import type { MigrateMessage } from "./migrate-message.ts";
import type { ChunkPeerMessages } from "./model/chunk-peers.ts";
import type { GrantMessages } from "./model/grants.ts";
import type { RangeLock } from "./model/lock-ranges.ts";
import type { CeilingKey, EffectivePolicy } from "./model/policy.ts";
import type { RenewalMessages } from "./model/renewal.ts";
import type { SnapshotMessages } from "./model/snapshots.ts";

/** The newest protocol version. 13 added negotiation; additions since then are feature flags (features.ts). */
export const PROTOCOL_VERSION = 13;
/** That of kiseki 0.1.0 (49f8500), which every later release speaks. */
export const OLDEST_PROTOCOL_VERSION = 12;

/** The protocol version and the feature flags of one connection. */
export interface Terms {
  readonly protocol: number;
  readonly features: readonly string[];
}

/** A chunk server's proof that it has stored the chunk `id`. */
export interface ChunkReceipt {
  readonly id: Uint8Array;
  readonly receipt: Uint8Array;
}

/** Operation codes, one byte in the frame header. A response carries the code of its request. */
export const Op = {
  hello: 1,
  ping: 2,
  bye: 3,
  keyList: 10,
  keyPut: 11,
  keyShred: 12,
  namespaceList: 20,
  namespaceCreate: 21,
  namespaceDelete: 22,
  namespaceState: 26,
  statfs: 23,
  policyGet: 24,
  gc: 25,
  credit: 27,
  tenantLimit: 28,
  namespaceLimit: 123,
  namespaceCredit: 124,
  inoGrant: 30,
  get: 31,
  inode: 32,
  lookup: 33,
  list: 34,
  range: 35,
  commit: 36,
  sync: 37,
  queueJoin: 105,
  queueLeave: 106,
  leaseRelease: 40,
  /** Node to client: another session's commit ended these leases. The client responds after it has invalidated its caches. */
  recall: 41,
  lock: 42,
  lockDeclare: 43,
  lockReturn: 44,
  /** Node to client. */
  lockRecall: 45,
  lockInherit: 46,
  chunkPut: 50,
  chunkGet: 51,
  chunkRelease: 52,
  chunkStored: 53,
  chunkReceipts: 195,
  namespaceRetire: 54,
  namespaceRevive: 55,
  namespaceRetired: 56,
  namespaceRename: 57,
  discover: 60,
  /** Node to client. */
  discovered: 65,
  chunkServers: 185,
  rdmaOpen: 61,
  rdmaProbe: 62,
  rdmaPut: 63,
  rdmaGet: 64,
  introduce: 70,
  clientList: 71,
  nodeStatus: 72,
  chunkLookup: 170,
  allowanceRenew: 171,
  allowanceRecall: 172,
  replicaKeys: 80,
  replicaCopy: 81,
  migrate: 90,
  fileHold: 120,
  fileRelease: 121,
  fileDeclare: 122,
  snapshotCreate: 130,
  snapshotList: 131,
  snapshotDelete: 132,
  snapshotUsage: 155,
  grantRecord: 140,
  grantList: 141,
  grantPage: 160,
  certificateRevoke: 142,
  nodeTime: 165,
  sessionRenew: 166,
  chunkVerify: 150,
} as const;
export type OpName = keyof typeof Op;
/** Requests from a node to a client. All others go to the node. */
export const NODE_CALLS = ["recall", "lockRecall", "discovered"] as const satisfies readonly OpName[];
export type NodeCallName = (typeof NODE_CALLS)[number];

/** Why the node refused a request. Code must depend only on this value; the accompanying text is for logs. */
export const NODE_ERRORS = [
  "bad_request", // malformed or beyond a limit; never retried
  "not_authorized", // the certificate does not allow it
  "not_found", // no such namespace, chunk or session
  "exists", // namespace or key epoch exists already
  "not_empty", // namespace holds data
  "missing_chunk", // a commit refers to a chunk that the node does not hold: upload it again
  "no_space", // the node's disk is full
  "io", // the node's disk failed
  "damaged", // stored bytes fail the node's own checksum
  "over_quota", // the tenant is at its quota: delete something
  "too_many", // the tenant is at its limit of connections or sessions
  "shutting_down", // try again, the node restarts
  "session_lost", // hello first
  "lock_lost", // fenced: a lock on the file went to another session while this one was silent
  "moved", // another node owns the tenant: the text is its address, or empty while there is no owner
  "fabric", // the RDMA transfer failed: send the body with the request
  "recalled", // the session must first acknowledge a recall of the directory, which another session changed
  "key_revoked", // the tenant's data keys were destroyed (keyShred): its data can never be decrypted again
] as const;
export type NodeErrorCode = (typeof NODE_ERRORS)[number];

/** One record of a shard. `version` is the sequence number of the delta that wrote it. */
export interface StoredRecord {
  version: number;
  /** A clear inode number that the node may follow (dentry -> inode), or 0. */
  link: number;
  value: Uint8Array;
}

/** A directory's counters, kept by the node in clear because changes to them must commute. Zero where never bumped. */
export interface Counters {
  /** Sum of bumps: subdirectories. A directory's nlink is 2 + links. */
  links: number;
  /** Sum of bumps: entries. */
  entries: number;
  /** Greatest time given in a bump: ns since the epoch, in two parts because it exceeds 2^53. */
  mtimeSec: number;
  mtimeNsec: number;
  /** Number of deltas that have bumped it; tells a client whether it has missed one. */
  bumps: number;
}

/** An inode in a response. `attr` null: no such inode. `region0` null: absent, too large, or not requested. */
export interface InodeBundle {
  ino: number;
  attr: StoredRecord | null;
  counters: Counters | null;
  region0: StoredRecord | null;
  /** The session has a lease, which the node recalls before it acknowledges another session's change. */
  leased: boolean;
}

/** The parts of an inode to return. */
export interface InodeWant {
  lease: boolean;
  /** Return region 0 if its value has at most this many bytes; 0: never. */
  region0MaxBytes: number;
}

export type Check =
  | { kind: "version"; key: Uint8Array; version: number }
  | { kind: "absent"; key: Uint8Array }
  | { kind: "present"; key: Uint8Array }
  /** No key starts with the prefix (a directory is empty). */
  | { kind: "empty"; prefix: Uint8Array }
  /** The directory's counters have been bumped exactly `bumps` times. */
  | { kind: "bumps"; ino: number; bumps: number };

export interface Put {
  key: Uint8Array;
  link: number;
  /** The chunks that this record refers to, 32 bytes each, distinct; the node counts references by them. */
  chunks: Uint8Array[];
  value: Uint8Array;
  /**
   * `value` is added to the end of a region record that exists; its link and chunks stay, and `chunks` is empty. Only for the first put of a delta that
   * deletes nothing, and up to APPENDED_RECORD_MAX_BYTES: otherwise "bad_request".
   */
  isAppend?: true;
}

/** Commutative change of a directory's counters. Time: the node keeps the greater of its own and this. */
export interface Bump {
  ino: number;
  links: number;
  entries: number;
  mtimeSec: number;
  mtimeNsec: number;
}

/** One atomic mutation: applied whole if every check holds, else not at all. */
export interface Delta {
  /** Per session, rising; a delta that was applied is not applied again. */
  id: number;
  /** The client has the response for every id below this one, so the node may forget them. */
  resolvedBelow: number;
  checks: Check[];
  puts: Put[];
  deletes: Uint8Array[];
  /** Deletes every record under these prefixes. An inode prefix also deletes the inode's counters. */
  deletePrefixes: Uint8Array[];
  bumps: Bump[];
  /** Inodes for which the session requests a lease, such as those that this delta creates. */
  leases: number[];
  /** Respond only when this delta and all earlier ones are durable. */
  durable: boolean;
  /** Requests exclusive leases on the inodes of `leases` and `bumps` that no other session caches, for write-behind. */
  wantsExclusive: boolean;
  /** The delta is a batch, built under exclusive leases. It never waits for other sessions' batches. */
  isBuffered: boolean;
}

export type CommitResult =
  | {
      ok: true;
      seq: number;
      /** The new counters, in the order of `bumps`. */
      counters: Counters[];
      /** Those of `leases` that were granted. */
      leased: number[];
      /** Inodes with an exclusive lease. The node sends `recall` with keepsLeases before another session reads or changes them. */
      exclusive: number[];
      /** This id was already applied. `counters` has the current values. */
      replayed: boolean;
    }
  /** Indexes into `checks` of those that did not hold; nothing was applied. */
  | { ok: false; failed: number[] };

/**
 * The current names of a tenant's renamed namespaces. Requests (`ns`) and key derivation always use a namespace's original name. Namespaces
 * that are not listed still have that name.
 */
export interface RenamedNamespaces {
  /** Incremented by each change. */
  version: number;
  names: { ns: string; name: string }[];
  /** NAMES_MAC_BYTES under the tenant's keys (crypto/renamed-namespaces.ts), so the node cannot forge the names. */
  mac: Uint8Array;
}

export interface RetiredNamespace {
  name: string;
  untilSec: number;
}

export interface ListEntry {
  /** The 16-byte name hash: the position in the directory's order. */
  hash: Uint8Array;
  dentry: StoredRecord;
  /** null where `inodes` was not asked for. */
  inode: InodeBundle | null;
}

/** A namespace's position on the responding node, as sequence numbers of deltas. */
export interface NamespaceState {
  name: string;
  /** NAMESPACE_ID_BYTES random bytes, which distinguish namespaces of the same name. */
  id: Uint8Array;
  /** The newest delta. */
  seq: number;
  /** The newest delta known to be durable. */
  durableSeq: number;
  /** The newest delta that survived every start since the one that hello named; 0 if unknown. */
  recoveredSeq: number;
}

/** The identity and history of a node's data. */
export interface StoreState {
  /** INSTANCE_ID_BYTES of the data directory; another one after `kiseki serve --restored`. */
  instance: Uint8Array;
  /** Number of the current start, incremented by each. */
  start: number;
  /** Random INSTANCE_ID_BYTES of the present start. */
  startId: Uint8Array;
  /** False if the start that hello named is unknown here, as after the restore of an older backup. True if hello named none. */
  knowsLastStart: boolean;
  /** Those that hello asked about. */
  namespaces: NamespaceState[];
}

/** The result of a sweep for unreferenced chunks. Bytes are encrypted sizes. */
export interface GcReport {
  /** Examined. */
  chunks: number;
  bytes: number;
  /** Deleted, or to be deleted. */
  freedChunks: number;
  freedBytes: number;
  /** Unreferenced, but held by a session, or recently uploaded or referenced. */
  keptChunks: number;
  keptBytes: number;
}

/** A fabric by which a node moves bodies: libfabric's name of the provider, and of the domain (device) that the node uses. */
export interface FabricOffer {
  provider: string;
  domain: string;
}

/** A cluster node's role for a tenant. Nodes of any role transfer its chunks. */
export const MEMBER_ROLES = ["owner", "replica", "other"] as const;
export type MemberRole = (typeof MEMBER_ROLES)[number];

/** A live cluster node. */
export interface Member {
  /** HOST:PORT. */
  address: string;
  role: MemberRole;
  /** Its fabrics, by libfabric's provider names. TLS is always available. */
  fabrics: string[];
}

/** A process that serves chunk-only connections. */
export interface ChunkServer {
  /** HOST:PORT, or :PORT for the host by which the client reached the node. Clients hash this text, so it must outlast a restart. */
  address: string;
  /** false: it serves only reads. */
  takesUploads: boolean;
}

/** A body in the client's memory. */
export interface RdmaBody {
  /** From the start of the memory. */
  at: number;
  bytes: number;
  /** The nonce: unique for the key. */
  counter: number;
  /** AES-256-GMAC of the body under the macKey of rdmaOpen, nonce = counter as 96 bits. */
  mac: Uint8Array;
}

/** test returns a conflicting lock. try and wait request a lock; a blocked wait is told when to retry. cancel ends a wait. */
export const LOCK_ACTIONS = ["test", "try", "wait", "unlock", "cancel"] as const;
export type LockAction = (typeof LOCK_ACTIONS)[number];
/**
 * done: success, or no conflict. delegated: the client grants this file's locks locally until a recall. undeclared: the session must first
 * declare its locks. full: a lock limit is reached.
 */
export const LOCK_OUTCOMES = ["done", "delegated", "busy", "waiting", "deadlock", "undeclared", "full"] as const;
export type LockOutcome = (typeof LOCK_OUTCOMES)[number];

export interface LockTables {
  /** flock(2): of the whole file. */
  flocks: readonly RangeLock[];
  /** fcntl(2). */
  ranges: readonly RangeLock[];
}

/** A session's locks on one file, or its delegation. */
export interface DeclaredLocks extends LockTables {
  ns: string;
  ino: number;
  isDelegated: boolean;
}

/** The kind of a session's client: a mount, a staging daemon, or a short-lived command, which does not introduce itself. */
export const CLIENT_KINDS = ["mount", "stage", "command"] as const;
export type ClientKind = (typeof CLIENT_KINDS)[number];

/** A session, as the node sees it. */
export interface ClientInfo {
  session: Uint8Array;
  tenant: string;
  kind: ClientKind;
  /** As reported by the client, or empty. */
  host: string;
  /** The namespaces that it exposes. Empty means all, or not reported. */
  namespaces: string[];
  /** HOST:PORT of its newest connection; empty if it has not connected since the node started. */
  address: string;
  version: string;
  /** Time since this run of the node first saw the session, and since its last request. */
  sinceMs: number;
  silentMs: number;
  connections: number;
  requests: number;
  /** Encrypted chunk bytes. */
  receivedBytes: number;
  sentBytes: number;
}

/** A tenant's entry in nodeStatus. */
export interface TenantStatus {
  tenant: string;
  /** null: not counted yet since the node's start. */
  bytes: number | null;
  inodes: number | null;
  /** null: none. */
  limitBytes: number | null;
  namespaces: number;
  /** Mounts and staging daemons, not commands. */
  clients: number;
}

/** The resources that a tenant's limits count. */
export const COUNTED = ["bytes", "inodes", "namespaces"] as const;
export type Counted = (typeof COUNTED)[number];

/** meta carries the session. data transfers its chunks. chunks has no session: only chunkPut and chunkGet, at any cluster node. */
export const CLIENT_ROLES = ["meta", "data", "chunks"] as const;
export type ClientRole = (typeof CLIENT_ROLES)[number];

/** Requests and responses by operation. `body` is the raw part of the frame. */
export interface Messages extends SnapshotMessages, ChunkPeerMessages {
  hello: {
    /**
     * `lastStart`: the startId of the client's last hello response, or empty. `namespaces`: those whose state the client wants to compare
     * with its own. The response omits any that no longer exist.
     */
    request: {
      /** The newest version that the client speaks. */
      protocol: number;
      /** Absent in protocol 12. */
      offer?: { oldestProtocol: number; features: string[] };
      sessionId: Uint8Array;
      clientVersion: string;
      role: ClientRole;
      lastStart: Uint8Array;
      namespaces: string[];
    };
    /** `members`: addresses of the cluster's nodes, this one first, any of which may own the tenant next. Empty outside a cluster. */
    response: {
      nodeVersion: string;
      cluster: string;
      tenant: string;
      leaseMs: number;
      resumed: boolean;
      store: StoreState;
      members: string[];
      /** The response to `offer`, added by transport/rpc-server/frame-server.ts. Absent in protocol 12. */
      terms?: Terms;
    };
  };
  /** Describes the client for clientList; it is not verified. `namespaces`: those that it exposes, or empty for all. */
  introduce: { request: { kind: ClientKind; host: string; namespaces: string[] }; response: Record<string, never> };
  /** The tenant's busiest sessions, out of `total`. `all` selects every tenant, and requires the CA's holder. */
  clientList: { request: { all: boolean }; response: { clients: ClientInfo[]; total: number } };
  /** The node's health and the tenant's usage. `all` selects every tenant, and requires the CA's holder. No `problems` means healthy. */
  nodeStatus: {
    request: { all: boolean };
    response: { upMs: number; problems: string[]; totalBytes: number; freeBytes: number; tenants: TenantStatus[] };
  };
  migrate: MigrateMessage;
  grantRecord: GrantMessages["grantRecord"];
  grantList: GrantMessages["grantList"];
  grantPage: GrantMessages["grantPage"];
  certificateRevoke: GrantMessages["certificateRevoke"];
  nodeTime: RenewalMessages["nodeTime"];
  sessionRenew: RenewalMessages["sessionRenew"];
  ping: { request: Record<string, never>; response: Record<string, never> };
  bye: { request: Record<string, never>; response: Record<string, never> };
  /** Wrapped data keys of the tenant: opaque to the node. */
  keyList: { request: Record<string, never>; response: { keys: { epoch: number; wrapped: Uint8Array }[] } };
  keyPut: { request: { epoch: number; wrapped: Uint8Array }; response: Record<string, never> };
  /**
   * Permanently destroys the tenant's wrapped data keys before it responds, and returns their number. Every later request of the tenant,
   * including hello, fails with "key_revoked".
   */
  keyShred: { request: Record<string, never>; response: { keys: number } };
  /** `names` are the original names. `renamed` is null if no namespace was renamed. */
  namespaceList: { request: Record<string, never>; response: { names: string[]; renamed: RenamedNamespaces | null } };
  /** Replaces namespaceList's `renamed`. Fails with "exists" if the version is not the next one, or two namespaces get one name. */
  namespaceRename: { request: { renamed: RenamedNamespaces }; response: Record<string, never> };
  namespaceCreate: { request: { name: string }; response: Record<string, never> };
  namespaceDelete: { request: { name: string; force: boolean }; response: Record<string, never> };
  /** Deletes a namespace and its content, but keeps it revivable for `keepSeconds`. */
  namespaceRetire: { request: { name: string; keepSeconds: number }; response: Record<string, never> };
  /** Restores the most recently retired namespace of this name. */
  namespaceRevive: { request: { name: string }; response: Record<string, never> };
  /** The revivable namespaces, and when each is deleted permanently (Unix time). */
  namespaceRetired: { request: Record<string, never>; response: { retired: RetiredNamespace[] } };
  /** The namespace's current position. `recoveredSeq` equals `seq`. */
  namespaceState: { request: { ns: string }; response: { state: NamespaceState } };
  statfs: { request: { ns: string }; response: { totalBytes: number; freeBytes: number; inodes: number; freeInodes: number | null } };
  /** Returns the tenant's limits, after any change (null: no limit; undefined: unchanged). A change requires the CA's holder. */
  tenantLimit: {
    request: Record<Counted, number | null | undefined>;
    response: { limits: Record<Counted, number | null>; used: Record<Counted, number> };
  };
  /**
   * Sets the session's space credit to `bytes`, or less if less is free. Credit never shrinks unless the session asks for that. Uploads and
   * commits consume it, and other sessions see it as used space. `needed` is the minimum to proceed; when space is short, little more is
   * granted. `overQuota`: the tenant's limit, not the disk, kept the grant below `needed`. `isOwnDisk`: chunks are in a directory of the
   * node, not in an object store.
   */
  credit: { request: { bytes: number; needed: number }; response: { granted: number; overQuota: boolean; isOwnDisk: boolean } };
  /** Like `tenantLimit`, for one namespace. The used bytes are counted only under a limit on bytes, and are null otherwise. */
  namespaceLimit: {
    request: { ns: string; bytes: number | null | undefined; inodes: number | null | undefined };
    response: { limits: { bytes: number | null; inodes: number | null }; used: { bytes: number | null; inodes: number } };
  };
  /** Like `credit`, against one namespace's quota. Commits consume it, with the chunks that they add to the namespace. */
  namespaceCredit: {
    request: { ns: string; bytes: number; needed: number };
    response: { granted: number; overQuota: boolean; isOwnDisk: boolean };
  };
  /** The narrowest policy over these namespaces (empty: all of the tenant's) for `workload` ("": none). */
  /** `unset`: the keys that no level sets; only with the flag "policy-unset". */
  policyGet: { request: { namespaces: string[]; workload: string }; response: { policy: EffectivePolicy; unset?: CeilingKey[] } };
  inoGrant: { request: { ns: string; count: number }; response: { first: number; count: number } };
  get: { request: { ns: string; keys: Uint8Array[] }; response: { records: (StoredRecord | null)[] } };
  inode: { request: { ns: string; ino: number; want: InodeWant }; response: { inode: InodeBundle } };
  /** One round trip from a name to the inode. `inode` is null when there is no such entry. */
  lookup: {
    request: { ns: string; key: Uint8Array; want: InodeWant; leaseParent: boolean };
    response: { dentry: StoredRecord | null; inode: InodeBundle | null; parentLeased: boolean };
  };
  /** Entries of a directory in hash order, those with hash > after (empty: from the start). */
  list: {
    request: { ns: string; dir: number; after: Uint8Array; limit: number; inodes: boolean; want: InodeWant; leaseDir: boolean };
    response: { entries: ListEntry[]; more: boolean; counters: Counters; dirLeased: boolean };
  };
  /** Records with from <= key < to (empty `to`: no end), in key order. */
  range: {
    request: { ns: string; from: Uint8Array; to: Uint8Array; limit: number };
    response: { records: { key: Uint8Array; record: StoredRecord }[]; more: boolean };
  };
  /**
   * `receipts` need the feature "receipt-batches". They count as in chunkReceipts if the delta is applied, and otherwise hold nothing. If
   * one is refused, the commit fails with "missing_chunk".
   */
  commit: { request: { ns: string; delta: Delta; receipts?: readonly ChunkReceipt[] }; response: CommitResult };
  /** Responds when every delta acknowledged before is durable. */
  sync: { request: { ns: string }; response: { seq: number } };
  /** Waits for the session's turn to change the inode (node/leases/write-queues.ts). `isWaiting`: not yet; the session keeps its place and asks again. */
  queueJoin: { request: { ns: string; ino: number; locksDirectory: boolean }; response: { isWaiting: boolean } };
  /** Gives up the session's turns or places. A commit of the inode does so too. */
  queueLeave: { request: { ns: string; inos: number[] }; response: Record<string, never> };
  leaseRelease: { request: { ns: string; inos: number[] }; response: Record<string, never> };
  /** The session has these files open: a deletion by another session keeps their records until fileRelease, or the end of this session. */
  fileHold: { request: { ns: string; inos: number[] }; response: Record<string, never> };
  fileRelease: { request: { ns: string; inos: number[] }; response: Record<string, never> };
  /** After each new connection: fileHold for all open files. From then on the session sends fileHold before it acknowledges the recall of an open file. */
  fileDeclare: { request: { files: { ns: string; inos: number[] }[] }; response: Record<string, never> };
  /** With `keepsLeases`, only exclusive leases end: the client flushes its batches and keeps caching the inodes. */
  recall: { request: { ns: string; inos: number[]; keepsLeases: boolean }; response: Record<string, never> };
  /** `conflict` is the blocking lock if the outcome is busy. The client chooses the owner ids. */
  lock: {
    request: { ns: string; ino: number; action: LockAction; isFlock: boolean; lock: RangeLock };
    response: { outcome: LockOutcome; conflict: RangeLock | null };
  };
  /** Declares all locks of the session, after each new connection. `lost` files went to others, and are fenced until lockReturn. */
  lockDeclare: { request: { files: DeclaredLocks[] }; response: { lost: { ns: string; ino: number }[] } };
  /** Live upgrade: lockDeclare in place of the session `from`, whose locks end in the same step. */
  lockInherit: { request: { from: Uint8Array; files: DeclaredLocks[] }; response: { lost: { ns: string; ino: number }[] } };
  /** The session has no locks or delegation on these files, and has discarded its writes under lost locks. */
  lockReturn: { request: { ns: string; inos: number[] }; response: Record<string, never> };
  /** Another session wants locks on the file, or awaited locks may be free. The client hands over its delegated locks and retries. */
  lockRecall: { request: { ns: string; ino: number }; response: LockTables };
  /** Deletes the unreferenced, unheld chunks whose ids begin with the byte `part`. `dryRun` only reports them. */
  gc: { request: { part: number; dryRun: boolean }; response: GcReport };
  /**
   * The body is the encrypted chunk. It is held until the session commits a record that references it, or releases it. Without a session,
   * `receipt` is the proof for chunkStored at the tenant's owner; otherwise it is empty. It fails with "exists" or "not_authorized",
   * and a message that names the id, if the id is taken: see node/chunks/write-once.ts.
   */
  chunkPut: { request: { id: Uint8Array }; response: { existed: boolean; receipt: Uint8Array } };
  /** Holds the chunk for the session, as chunkPut does. If `isStored` is false, the receipt is invalid: upload the chunk here. */
  chunkStored: { request: ChunkReceipt; response: { isStored: boolean } };
  /** chunkStored for each. A receipt for which that would fail is refused. */
  chunkReceipts: { request: { receipts: readonly ChunkReceipt[] }; response: { areStored: boolean[] } };
  /** Releases uploads that the session will not commit. Each occurrence of an id releases one put. */
  chunkRelease: { request: { ids: Uint8Array[] }; response: Record<string, never> };
  /** The response's body is `length` bytes of the encrypted chunk from `offset`, or fewer at its end. */
  chunkGet: { request: { id: Uint8Array; offset: number; length: number }; response: { totalBytes: number } };
  /** Reads the whole chunk from the store, past the node's caches. Fails with "damaged" if it is missing or corrupt. */
  chunkVerify: { request: { id: Uint8Array }; response: Record<string, never> };
  /** The node's fabrics, best first, and its cluster's nodes (empty outside a cluster). Valid for `ttlMs`. */
  discover: { request: Record<string, never>; response: { fabrics: FabricOffer[]; cluster: string; members: Member[]; ttlMs: number } };
  /** All chunk servers for the tenant. Empty for a single node that serves its chunks in its own process. */
  chunkServers: { request: Record<string, never>; response: { servers: ChunkServer[] } };
  /** The cluster's nodes or the chunk servers have changed. `members` is empty outside a cluster. */
  discovered: { request: { members: Member[]; ttlMs: number }; response: Record<string, never> };
  /**
   * Lets the node read and write `bytes` of the client's memory by RDMA: at the provider's endpoint `name`, from `base`, under `key`. A
   * later rdmaOpen on the connection replaces it. `macKey` authenticates uploads.
   */
  rdmaOpen: {
    /** `domain`: one that discover listed for the provider, or empty for the first. */
    request: { provider: string; domain: string; name: Uint8Array; base: Uint8Array; key: Uint8Array; bytes: number; macKey: Uint8Array };
    /** The node's end of a connected path; empty: the fabric has no connections. */
    response: { name: Uint8Array };
  };
  /** A tenant's wrapped data keys, for another node of the cluster. */
  replicaKeys: { request: { tenant: string }; response: { keys: { epoch: number; wrapped: Uint8Array }[] } };
  /**
   * Returns part of a namespace's database as the body, to another cluster node. Offset 0 creates a new copy, from which the same
   * connection reads the later parts. `seq` is its newest delta.
   */
  replicaCopy: { request: { tenant: string; ns: string; offset: number; length: number }; response: { seq: number; totalBytes: number } };
  /** The node reads `bytes` from the start of the client's memory, verifies them, and writes them back directly after. */
  rdmaProbe: { request: RdmaBody; response: Record<string, never> };
  /** chunkPut, with the body at `at` in the client's memory. Only a chunk-only connection ("chunk-fabrics") returns a `receipt`. */
  rdmaPut: { request: { id: Uint8Array; body: RdmaBody }; response: { existed: boolean; receipt?: Uint8Array } };
  /** chunkGet, with the response's body written at `at` in the client's memory. `placed` is its length. */
  rdmaGet: {
    request: { id: Uint8Array; offset: number; length: number; at: number };
    response: { totalBytes: number; placed: number };
  };
}
export type RequestOf<O extends OpName> = Messages[O]["request"];
export type ResponseOf<O extends OpName> = Messages[O]["response"];
