/** Transfers of chunks, over TLS or RDMA, and the servers and fabrics for them. Over TLS the chunk is the frame's body. */
import {
  bytes,
  count,
  type Field,
  flag,
  integer,
  list,
  mapped,
  oneOf,
  operation,
  optional,
  struct,
  type TypeOf,
  text,
} from "../codec/fields.ts";
import {
  CHUNK_REFERENCES_MAX,
  CHUNK_RELEASE_MAX,
  CHUNK_SERVERS_MAX,
  FABRIC_NAME_MAX_BYTES,
  FABRICS_MAX,
  MAC_KEY_BYTES,
  MEMBERS_MAX,
  RDMA_MEMORY_MAX_BYTES,
  RECEIPT_BYTES,
  RECEIPTS_MAX,
  SEALED_CHUNK_MAX_BYTES,
  TAG_BYTES,
} from "../limits.ts";
import { address, chunkId, namespace, shortText } from "./common.ts";

/** Names of providers and devices. */
const fabricName = text(64);
/** Memory addresses and keys have 64 bits, too many for a number. */
const word = bytes(8);
const offset = integer(0, SEALED_CHUNK_MAX_BYTES);
const length = integer(1, SEALED_CHUNK_MAX_BYTES);
/** An offset from the start of the client's memory. */
const at = integer(0, RDMA_MEMORY_MAX_BYTES);
const receiptOrEmpty = bytes(0, RECEIPT_BYTES);

const chunkReceipt = struct({ id: chunkId, receipt: bytes(RECEIPT_BYTES) });
/** A chunk server's proof that it has stored the chunk `id`. */
export type ChunkReceipt = Readonly<TypeOf<typeof chunkReceipt>>;
export const receipts: Field<readonly ChunkReceipt[]> = list(chunkReceipt, RECEIPTS_MAX);

const fabricOffer = struct({ provider: fabricName, domain: fabricName });
/** A fabric by which a node moves bodies: libfabric's name of the provider, and of the domain (device) that the node uses. */
export type FabricOffer = TypeOf<typeof fabricOffer>;

/** A cluster node's role for a tenant. Nodes of any role transfer its chunks. */
export const MEMBER_ROLES = ["owner", "replica", "other"] as const;

const member = struct({
  address,
  role: oneOf(MEMBER_ROLES),
  /** The member's fabrics, by libfabric's provider names. TLS is always available. */
  fabrics: list(fabricName, FABRICS_MAX),
});
/** A live cluster node. */
export type Member = TypeOf<typeof member>;
const members = list(member, MEMBERS_MAX);

const chunkServer = struct({
  /**
   * The server's HOST:PORT, or :PORT for the host by which the client reached the node. Clients hash this text, so it must outlast a
   * restart.
   */
  address,
  /** Whether the server accepts uploads. Otherwise it serves only reads. */
  takesUploads: flag,
});
/** A process that serves chunk-only connections. */
export type ChunkServer = TypeOf<typeof chunkServer>;

const rdmaBody = struct({
  at,
  bytes: length,
  /** The nonce: unique for the key. */
  counter: count,
  /** AES-256-GMAC of the body under the macKey of rdmaOpen, nonce = counter as 96 bits. */
  mac: bytes(TAG_BYTES),
});
/** A body in the client's memory. */
export type RdmaBody = TypeOf<typeof rdmaBody>;

/** The requests that move a chunk's bytes. */
export const TRANSFER_OPS: ReadonlySet<string> = new Set<keyof typeof CHUNK_OPS>(["chunkPut", "chunkGet", "rdmaPut", "rdmaGet"]);

export const CHUNK_OPS = {
  /**
   * The body is the encrypted chunk. It is held until the session commits a record that references it, or releases it. Without a session,
   * `receipt` is the proof for chunkReceipts at the tenant's owner; otherwise it is empty. It fails with "exists" or "not_authorized",
   * and the reason "chunk_refused", if the id is taken: see node/chunks/write-once.ts.
   */
  chunkPut: operation(50, { id: chunkId }, { existed: flag, receipt: receiptOrEmpty }),
  /**
   * The response's body is `length` bytes of the encrypted chunk from `offset`, or fewer at its end. `isStream` tells whether
   * the client expects to read the rest of the chunk.
   */
  chunkGet: operation(51, { id: chunkId, offset, length, isStream: optional(flag) }, { totalBytes: offset }),
  /**
   * Node to client, while its requests wait. The client sends no response. `longestMs` is the duration of the longest transfer, of any
   * client, that the process has completed since the last notice, or 0. `hasMoved`: the request that the process is reading from this
   * connection has gained bytes, or has advanced in the queue for memory.
   */
  transferProgress: operation(58, { longestMs: count, hasMoved: flag }, {}),
  /** Releases uploads that the session will not commit. Each occurrence of an id releases one put. */
  chunkRelease: operation(52, { ids: list(chunkId, CHUNK_RELEASE_MAX) }, {}),
  /** Holds each chunk for the session, as chunkPut does. If a receipt is refused, upload that chunk here. */
  chunkReceipts: operation(195, { receipts }, { areStored: list(flag, RECEIPTS_MAX) }),
  /** Reads the whole chunk from the store, past the node's caches. Fails with "damaged" if it is missing or corrupt. */
  chunkVerify: operation(150, { id: chunkId }, {}),
  /**
   * How many of the namespace's records reference each chunk, including the replaced ones that snapshots keep. The newest snapshot also
   * sees the live records with a version up to `snapshotSeq`, which is 0 without one. If other namespaces use one of these chunks too,
   * its count is higher by one. `isPrivate` saves that search: all are under the namespace's own keys.
   */
  chunkReferences: operation(
    151,
    { ns: namespace, ids: list(chunkId, CHUNK_REFERENCES_MAX), isPrivate: optional(flag) },
    { counts: list(count, CHUNK_REFERENCES_MAX), snapshotSeq: count },
  ),
  /** The node's fabrics, best first, and its cluster's nodes (empty outside a cluster). Valid for `ttlMs`. */
  discover: operation(60, {}, { fabrics: list(fabricOffer, FABRICS_MAX), cluster: shortText, members, ttlMs: count }),
  /** Node to client: the cluster's nodes or the chunk servers have changed. `members` is empty outside a cluster. */
  discovered: operation(65, { members, ttlMs: count }, {}),
  /** All chunk servers for the tenant. Empty for a single node that serves its chunks in its own process. */
  chunkServers: operation(185, {}, { servers: list(chunkServer, CHUNK_SERVERS_MAX) }),
  /**
   * Lets the node read and write `bytes` of the client's memory by RDMA: at the provider's endpoint `name`, from `base`, under `key`. A
   * later rdmaOpen on the connection replaces it. `macKey` authenticates uploads. The response has the node's end of a connected path,
   * which is empty if the fabric has no connections.
   */
  rdmaOpen: operation(
    61,
    {
      provider: fabricName,
      /** A domain that discover listed for the provider, or empty for the first. */
      domain: fabricName,
      name: bytes(1, FABRIC_NAME_MAX_BYTES),
      base: word,
      key: word,
      bytes: integer(1, RDMA_MEMORY_MAX_BYTES),
      macKey: bytes(MAC_KEY_BYTES),
    },
    { name: bytes(0, FABRIC_NAME_MAX_BYTES) },
  ),
  /** The node reads `bytes` from the start of the client's memory, verifies them, and writes them back directly after. */
  rdmaProbe: operation(
    62,
    mapped(
      struct({ body: rdmaBody }),
      ({ body }) => body,
      (body) => ({ body }),
    ),
    {},
  ),
  /** chunkPut, with the body at `at` in the client's memory. Only a chunk-only connection returns a `receipt`. */
  rdmaPut: operation(63, { id: chunkId, body: rdmaBody }, { existed: flag, receipt: optional(receiptOrEmpty) }),
  /** chunkGet, with the response's body written at `at` in the client's memory. `placed` is its length. */
  rdmaGet: operation(64, { id: chunkId, offset, length, at, isStream: optional(flag) }, { totalBytes: offset, placed: offset }),
};
