/**
 * Encodes each message as a MessagePack array (msgpack.ts) of its fields, in the order written here or in messages/. Each operation's
 * encoder and decoder mirror each other. Both validate every field (fields.ts), and decoding rejects trailing data. A released tuple never
 * changes: see ../features.ts.
 */

import { NodeError, ProtocolError } from "../errors.ts";
import { FLAG_ERROR, FLAG_RESPONSE, finishFrame, type UnknownOp } from "../frame.ts";
import {
  CHUNK_PARTS,
  GET_KEYS_MAX,
  INO_GRANT_MAX,
  KEY_EPOCHS_MAX,
  LEASE_INOS_MAX,
  NAMESPACES_MAX,
  RECORD_KEY_MAX_BYTES,
  RESPONSE_RECORDS_MAX,
  RETIRED_MAX,
  WORKLOAD_NAME_PATTERN,
  WRAPPED_KEY_MAX_BYTES,
} from "../limits.ts";
import { type GcReport, NODE_ERRORS, type NodeErrorCode, type OpName, type RequestOf, type ResponseOf } from "../messages.ts";
import { NAME_HASH_BYTES } from "../model/record-keys.ts";
import {
  bytes,
  count,
  decodeCounters,
  decodeInode,
  decodePresentInode,
  decodePresentRecord,
  decodeRecord,
  decodeWant,
  each,
  encodeCounters,
  encodeInode,
  encodeRecord,
  encodeWant,
  flag,
  inode,
  integer,
  items,
  key,
  namespace,
  text,
  tuple,
} from "./fields.ts";
import { chunkPeerCodecs } from "./messages/chunk-peers.ts";
import {
  chunkGetCodec,
  chunkPutCodec,
  chunkReceiptsCodec,
  chunkReleaseCodec,
  chunkStoredCodec,
  chunkVerifyCodec,
  decodeReceipts,
  encodeReceipts,
} from "./messages/chunks.ts";
import { clientListCodec, introduceCodec } from "./messages/clients.ts";
import { replicaCopyCodec, replicaKeysCodec } from "./messages/cluster.ts";
import { decodeCommitResult, decodeDelta, encodeCommitResult, encodeDelta } from "./messages/commit.ts";
import { chunkServersCodec, discoverCodec, discoveredCodec } from "./messages/discovery.ts";
import { grantCodecs } from "./messages/grants.ts";
import { helloCodec } from "./messages/hello.ts";
import { creditCodec, decodeLimit, encodeLimit, namespaceCreditCodec, namespaceLimitCodec, tenantLimitCodec } from "./messages/limits.ts";
import { lockCodec, lockDeclareCodec, lockInheritCodec, lockRecallCodec } from "./messages/locks.ts";
import { migrateCodec } from "./messages/migrate.ts";
import { fileDeclareRequest } from "./messages/open-files.ts";
import { decodePolicyResponse, encodePolicyResponse } from "./messages/policy.ts";
import { queueJoinCodec } from "./messages/queue.ts";
import { rdmaGetCodec, rdmaOpenCodec, rdmaProbeCodec, rdmaPutCodec } from "./messages/rdma.ts";
import { decodeRenamed, encodeRenamed } from "./messages/renamed.ts";
import { renewalCodecs } from "./messages/renewal.ts";
import { snapshotCreateCodec, snapshotDeleteRequest, snapshotListCodec, snapshotUsageResponse } from "./messages/snapshots.ts";
import { nodeStatusCodec } from "./messages/status.ts";
import { decodeNamespaceState, encodeNamespaceState } from "./messages/store.ts";
import { packMessage, packParts, unpackMessage } from "./msgpack.ts";

const GC_FIELDS = ["chunks", "bytes", "freedChunks", "freedBytes", "keptChunks", "keptBytes"] as const;
/** Longer error texts are truncated. */
const ERROR_TEXT_MAX_LENGTH = 1_000;

interface OpCodec<Request, Response> {
  encodeRequest(request: Request): unknown[];
  decodeRequest(fields: unknown[]): Request;
  encodeResponse(response: Response): unknown[];
  decodeResponse(fields: unknown[]): Response;
}

const noFields = {
  encode: (): unknown[] => [],
  decode: (fields: unknown[]): Record<string, never> => {
    tuple(fields, 0, "message");
    return {};
  },
};

const codecs: { readonly [O in OpName]: OpCodec<RequestOf<O>, ResponseOf<O>> } = {
  hello: helloCodec,
  ...grantCodecs,
  ...renewalCodecs,
  ping: {
    encodeRequest: noFields.encode,
    decodeRequest: noFields.decode,
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  bye: { encodeRequest: noFields.encode, decodeRequest: noFields.decode, encodeResponse: noFields.encode, decodeResponse: noFields.decode },
  keyList: {
    encodeRequest: noFields.encode,
    decodeRequest: noFields.decode,
    encodeResponse: (a) => [each(items(a.keys, KEY_EPOCHS_MAX, "keys"), encodeKeyEpoch)],
    decodeResponse: (f) => ({ keys: each(items(tuple(f, 1, "keyList response")[0], KEY_EPOCHS_MAX, "keys"), decodeKeyEpoch) }),
  },
  keyPut: {
    encodeRequest: encodeKeyEpoch,
    decodeRequest: decodeKeyEpoch,
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  keyShred: {
    encodeRequest: noFields.encode,
    decodeRequest: noFields.decode,
    encodeResponse: (a) => [count(a.keys, "keys")],
    decodeResponse: (f) => ({ keys: count(tuple(f, 1, "keyShred response")[0], "keys") }),
  },
  namespaceList: {
    encodeRequest: noFields.encode,
    decodeRequest: noFields.decode,
    // Clients that predate renaming accept only one field.
    encodeResponse: (a) => [
      each(items(a.names, NAMESPACES_MAX, "names"), namespace),
      ...(a.renamed === null ? [] : [encodeRenamed(a.renamed)]),
    ],
    decodeResponse: (f) => ({
      names: each(items(tuple(f, f.length === 2 ? 2 : 1, "namespaceList response")[0], NAMESPACES_MAX, "names"), namespace),
      renamed: f.length === 2 ? decodeRenamed(f[1]) : null,
    }),
  },
  namespaceRename: {
    encodeRequest: (r) => [encodeRenamed(r.renamed)],
    decodeRequest: (f) => ({ renamed: decodeRenamed(tuple(f, 1, "namespaceRename")[0]) }),
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  namespaceCreate: {
    encodeRequest: (r) => [namespace(r.name)],
    decodeRequest: (f) => ({ name: namespace(tuple(f, 1, "namespaceCreate")[0]) }),
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  namespaceDelete: {
    encodeRequest: (r) => [namespace(r.name), flag(r.force, "force")],
    decodeRequest: (f) => ({ name: namespace(tuple(f, 2, "namespaceDelete")[0]), force: flag(f[1], "force") }),
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  namespaceRetire: {
    encodeRequest: (r) => [namespace(r.name), count(r.keepSeconds, "keepSeconds")],
    decodeRequest: (f) => ({ name: namespace(tuple(f, 2, "namespaceRetire")[0]), keepSeconds: count(f[1], "keepSeconds") }),
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  namespaceRevive: {
    encodeRequest: (r) => [namespace(r.name)],
    decodeRequest: (f) => ({ name: namespace(tuple(f, 1, "namespaceRevive")[0]) }),
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  namespaceRetired: {
    encodeRequest: noFields.encode,
    decodeRequest: noFields.decode,
    encodeResponse: (a) => [
      items(a.retired, RETIRED_MAX, "retired").map(({ name, untilSec }) => [namespace(name), count(untilSec, "time")]),
    ],
    decodeResponse: (f) => ({
      retired: items(tuple(f, 1, "namespaceRetired response")[0], RETIRED_MAX, "retired").map((entry) => {
        const [name, untilSec] = tuple(entry, 2, "retired namespace");
        return { name: namespace(name), untilSec: count(untilSec, "time") };
      }),
    }),
  },
  namespaceState: {
    encodeRequest: (r) => [namespace(r.ns)],
    decodeRequest: (f) => ({ ns: namespace(tuple(f, 1, "namespaceState")[0]) }),
    encodeResponse: (a) => [encodeNamespaceState(a.state)],
    decodeResponse: (f) => ({ state: decodeNamespaceState(tuple(f, 1, "namespaceState response")[0]) }),
  },
  statfs: {
    encodeRequest: (r) => [namespace(r.ns)],
    decodeRequest: (f) => ({ ns: namespace(tuple(f, 1, "statfs")[0]) }),
    encodeResponse: (a) => [
      count(a.totalBytes, "totalBytes"),
      count(a.freeBytes, "freeBytes"),
      count(a.inodes, "inodes"),
      encodeLimit(a.freeInodes, "freeInodes"),
    ],
    decodeResponse: (f) => ({
      totalBytes: count(tuple(f, 4, "statfs response")[0], "totalBytes"),
      freeBytes: count(f[1], "freeBytes"),
      inodes: count(f[2], "inodes"),
      freeInodes: decodeLimit(f[3], "freeInodes"),
    }),
  },
  tenantLimit: tenantLimitCodec,
  namespaceLimit: namespaceLimitCodec,
  credit: creditCodec,
  namespaceCredit: namespaceCreditCodec,
  introduce: introduceCodec,
  clientList: clientListCodec,
  nodeStatus: nodeStatusCodec,
  gc: {
    encodeRequest: (r) => [integer(r.part, 0, CHUNK_PARTS - 1, "part"), flag(r.dryRun, "dryRun")],
    decodeRequest: (f) => ({ part: integer(tuple(f, 2, "gc")[0], 0, CHUNK_PARTS - 1, "part"), dryRun: flag(f[1], "dryRun") }),
    encodeResponse: (a) => GC_FIELDS.map((field) => count(a[field], field)),
    decodeResponse: (f) => {
      const values = tuple(f, GC_FIELDS.length, "gc response");
      return Object.fromEntries(GC_FIELDS.map((field, i) => [field, count(values[i], field)])) as unknown as GcReport;
    },
  },
  policyGet: {
    encodeRequest: (r) => [each(items(r.namespaces, NAMESPACES_MAX, "namespaces"), namespace), workload(r.workload)],
    decodeRequest: (f) => ({
      namespaces: each(items(tuple(f, 2, "policyGet")[0], NAMESPACES_MAX, "namespaces"), namespace),
      workload: workload(f[1]),
    }),
    encodeResponse: encodePolicyResponse,
    decodeResponse: decodePolicyResponse,
  },
  inoGrant: {
    encodeRequest: (r) => [namespace(r.ns), integer(r.count, 1, INO_GRANT_MAX, "count")],
    decodeRequest: (f) => ({ ns: namespace(tuple(f, 2, "inoGrant")[0]), count: integer(f[1], 1, INO_GRANT_MAX, "count") }),
    encodeResponse: (a) => [inode(a.first), integer(a.count, 1, INO_GRANT_MAX, "count")],
    decodeResponse: (f) => ({ first: inode(tuple(f, 2, "inoGrant response")[0]), count: integer(f[1], 1, INO_GRANT_MAX, "count") }),
  },
  get: {
    encodeRequest: (r) => [namespace(r.ns), each(items(r.keys, GET_KEYS_MAX, "keys"), key)],
    decodeRequest: (f) => ({ ns: namespace(tuple(f, 2, "get")[0]), keys: each(items(f[1], GET_KEYS_MAX, "keys"), key) }),
    encodeResponse: (a) => [each(items(a.records, RESPONSE_RECORDS_MAX, "records"), encodeRecord)],
    decodeResponse: (f) => ({ records: each(items(tuple(f, 1, "get response")[0], RESPONSE_RECORDS_MAX, "records"), decodeRecord) }),
  },
  inode: {
    encodeRequest: (r) => [namespace(r.ns), inode(r.ino), encodeWant(r.want)],
    decodeRequest: (f) => ({ ns: namespace(tuple(f, 3, "inode")[0]), ino: inode(f[1]), want: decodeWant(f[2]) }),
    encodeResponse: (a) => [encodeInode(a.inode)],
    decodeResponse: (f) => ({ inode: decodePresentInode(tuple(f, 1, "inode response")[0]) }),
  },
  lookup: {
    encodeRequest: (r) => [namespace(r.ns), key(r.key), encodeWant(r.want), flag(r.leaseParent, "leaseParent")],
    decodeRequest: (f) => ({
      ns: namespace(tuple(f, 4, "lookup")[0]),
      key: key(f[1]),
      want: decodeWant(f[2]),
      leaseParent: flag(f[3], "leaseParent"),
    }),
    encodeResponse: (a) => [encodeRecord(a.dentry), encodeInode(a.inode), flag(a.parentLeased, "parentLeased")],
    decodeResponse: (f) => ({
      dentry: decodeRecord(tuple(f, 3, "lookup response")[0]),
      inode: decodeInode(f[1]),
      parentLeased: flag(f[2], "parentLeased"),
    }),
  },
  list: {
    encodeRequest: (r) => [
      namespace(r.ns),
      inode(r.dir),
      after(r.after),
      integer(r.limit, 1, RESPONSE_RECORDS_MAX, "limit"),
      flag(r.inodes, "inodes"),
      encodeWant(r.want),
      flag(r.leaseDir, "leaseDir"),
    ],
    decodeRequest: (f) => ({
      ns: namespace(tuple(f, 7, "list")[0]),
      dir: inode(f[1]),
      after: after(f[2]),
      limit: integer(f[3], 1, RESPONSE_RECORDS_MAX, "limit"),
      inodes: flag(f[4], "inodes"),
      want: decodeWant(f[5]),
      leaseDir: flag(f[6], "leaseDir"),
    }),
    encodeResponse: (a) => [
      each(items(a.entries, RESPONSE_RECORDS_MAX, "entries"), (e) => [nameHash(e.hash), encodeRecord(e.dentry), encodeInode(e.inode)]),
      flag(a.more, "more"),
      encodeCounters(a.counters),
      flag(a.dirLeased, "dirLeased"),
    ],
    decodeResponse: (f) => ({
      entries: each(items(tuple(f, 4, "list response")[0], RESPONSE_RECORDS_MAX, "entries"), (entry) => {
        const t = tuple(entry, 3, "entry");
        return { hash: nameHash(t[0]), dentry: decodePresentRecord(t[1]), inode: decodeInode(t[2]) };
      }),
      more: flag(f[1], "more"),
      counters: decodeCounters(f[2]),
      dirLeased: flag(f[3], "dirLeased"),
    }),
  },
  range: {
    encodeRequest: (r) => [namespace(r.ns), bound(r.from), bound(r.to), integer(r.limit, 1, RESPONSE_RECORDS_MAX, "limit")],
    decodeRequest: (f) => ({
      ns: namespace(tuple(f, 4, "range")[0]),
      from: bound(f[1]),
      to: bound(f[2]),
      limit: integer(f[3], 1, RESPONSE_RECORDS_MAX, "limit"),
    }),
    encodeResponse: (a) => [
      each(items(a.records, RESPONSE_RECORDS_MAX, "records"), (r) => [key(r.key), encodeRecord(r.record)]),
      flag(a.more, "more"),
    ],
    decodeResponse: (f) => ({
      records: each(items(tuple(f, 2, "range response")[0], RESPONSE_RECORDS_MAX, "records"), (record) => {
        const t = tuple(record, 2, "record");
        return { key: key(t[0]), record: decodePresentRecord(t[1]) };
      }),
      more: flag(f[1], "more"),
    }),
  },
  commit: {
    encodeRequest: (r) => [namespace(r.ns), encodeDelta(r.delta), ...(r.receipts === undefined ? [] : [encodeReceipts(r.receipts)])],
    decodeRequest: (f) =>
      f.length === 3
        ? { ns: namespace(f[0]), delta: decodeDelta(f[1]), receipts: decodeReceipts(f[2]) }
        : { ns: namespace(tuple(f, 2, "commit")[0]), delta: decodeDelta(f[1]) },
    encodeResponse: encodeCommitResult,
    decodeResponse: decodeCommitResult,
  },
  sync: {
    encodeRequest: (r) => [namespace(r.ns)],
    decodeRequest: (f) => ({ ns: namespace(tuple(f, 1, "sync")[0]) }),
    encodeResponse: (a) => [count(a.seq, "seq")],
    decodeResponse: (f) => ({ seq: count(tuple(f, 1, "sync response")[0], "seq") }),
  },
  queueJoin: queueJoinCodec,
  queueLeave: {
    encodeRequest: encodeInodes,
    decodeRequest: decodeInodes,
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  leaseRelease: {
    encodeRequest: encodeInodes,
    decodeRequest: decodeInodes,
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  fileHold: { encodeRequest: encodeInodes, decodeRequest: decodeInodes, encodeResponse: noFields.encode, decodeResponse: noFields.decode },
  fileRelease: {
    encodeRequest: encodeInodes,
    decodeRequest: decodeInodes,
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  fileDeclare: { ...fileDeclareRequest, encodeResponse: noFields.encode, decodeResponse: noFields.decode },
  recall: {
    encodeRequest: (r) => [...encodeInodes(r), flag(r.keepsLeases, "keepsLeases")],
    decodeRequest: (f) => ({ ...decodeInodes(tuple(f, 3, "recall").slice(0, 2)), keepsLeases: flag(f[2], "keepsLeases") }),
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  lock: lockCodec,
  lockDeclare: lockDeclareCodec,
  lockInherit: lockInheritCodec,
  lockReturn: {
    encodeRequest: encodeInodes,
    decodeRequest: decodeInodes,
    encodeResponse: noFields.encode,
    decodeResponse: noFields.decode,
  },
  lockRecall: lockRecallCodec,
  chunkPut: chunkPutCodec,
  chunkStored: chunkStoredCodec,
  chunkReceipts: chunkReceiptsCodec,
  chunkVerify: { ...chunkVerifyCodec, encodeResponse: noFields.encode, decodeResponse: noFields.decode },
  chunkRelease: { ...chunkReleaseCodec, encodeResponse: noFields.encode, decodeResponse: noFields.decode },
  chunkGet: chunkGetCodec,
  discover: { encodeRequest: noFields.encode, decodeRequest: noFields.decode, ...discoverCodec },
  chunkServers: { encodeRequest: noFields.encode, decodeRequest: noFields.decode, ...chunkServersCodec },
  discovered: { ...discoveredCodec, encodeResponse: noFields.encode, decodeResponse: noFields.decode },
  rdmaOpen: rdmaOpenCodec,
  rdmaProbe: rdmaProbeCodec,
  rdmaPut: rdmaPutCodec,
  rdmaGet: rdmaGetCodec,
  ...chunkPeerCodecs,
  replicaKeys: replicaKeysCodec,
  replicaCopy: replicaCopyCodec,
  migrate: migrateCodec,
  snapshotCreate: snapshotCreateCodec,
  snapshotList: snapshotListCodec,
  snapshotUsage: { encodeRequest: noFields.encode, decodeRequest: noFields.decode, ...snapshotUsageResponse },
  snapshotDelete: { ...snapshotDeleteRequest, encodeResponse: noFields.encode, decodeResponse: noFields.decode },
};

/** A name, or "": none. */
function workload(value: unknown): string {
  if (value === "" || (typeof value === "string" && WORKLOAD_NAME_PATTERN.test(value))) return value;
  throw new ProtocolError(`workload: expected a name like ${WORKLOAD_NAME_PATTERN}`);
}

function nameHash(value: unknown): Uint8Array {
  return bytes(value, NAME_HASH_BYTES, NAME_HASH_BYTES, "name hash");
}

/** A name hash, or nothing: from the start. */
function after(value: unknown): Uint8Array {
  const position = bytes(value, 0, NAME_HASH_BYTES, "after");
  if (position.length !== 0 && position.length !== NAME_HASH_BYTES) throw new ProtocolError(`after: ${position.length} bytes`);
  return position;
}

/** A record key, or nothing: no bound. */
function bound(value: unknown): Uint8Array {
  return bytes(value, 0, RECORD_KEY_MAX_BYTES, "range bound");
}

function encodeKeyEpoch(k: { epoch: number; wrapped: Uint8Array }): unknown[] {
  return [count(k.epoch, "epoch"), bytes(k.wrapped, 1, WRAPPED_KEY_MAX_BYTES, "wrapped key")];
}

function decodeKeyEpoch(value: unknown): { epoch: number; wrapped: Uint8Array } {
  const t = tuple(value, 2, "key");
  return { epoch: count(t[0], "epoch"), wrapped: bytes(t[1], 1, WRAPPED_KEY_MAX_BYTES, "wrapped key") };
}

function encodeInodes(r: { ns: string; inos: number[] }): unknown[] {
  return [namespace(r.ns), each(items(r.inos, LEASE_INOS_MAX, "inode numbers"), inode)];
}

function decodeInodes(f: unknown[]): { ns: string; inos: number[] } {
  return { ns: namespace(tuple(f, 2, "inode numbers")[0]), inos: each(items(f[1], LEASE_INOS_MAX, "inode numbers"), inode) };
}

/** A field that exceeds a limit during encoding is the caller's bug, so it becomes a RangeError. */
function checked<T>(op: OpName, encode: () => T): T {
  try {
    return encode();
  } catch (error) {
    throw error instanceof ProtocolError ? new RangeError(`${op}: ${error.message}`) : error;
  }
}

/**
 * A whole request, ready to send: the parts of `body` are in the result uncopied.
 * @throws RangeError when a field or the body breaks a limit
 */
export function encodeRequestFrame<O extends OpName>(
  op: O,
  requestId: number,
  request: RequestOf<O>,
  body?: readonly Uint8Array[],
): Uint8Array[] {
  return finishFrame(
    checked(op, () => packParts(codecs[op].encodeRequest(request))),
    op,
    0,
    requestId,
    body,
  );
}

/** Like encodeRequestFrame, for a response. Its long byte strings are not copied either. */
export function encodeResponseFrame<O extends OpName>(
  op: O,
  requestId: number,
  response: ResponseOf<O>,
  body?: readonly Uint8Array[],
): Uint8Array[] {
  return finishFrame(
    checked(op, () => packParts(codecs[op].encodeResponse(response))),
    op,
    FLAG_RESPONSE,
    requestId,
    body,
  );
}

/** An error response. */
export function encodeErrorFrame(op: OpName | UnknownOp, requestId: number, code: NodeErrorCode, message: string): Uint8Array[] {
  return finishFrame([packMessage([code, message.slice(0, ERROR_TEXT_MAX_LENGTH)])], op, FLAG_RESPONSE | FLAG_ERROR, requestId, undefined);
}

/** The response to a request that only a newer release knows. */
export function encodeUnknownOpFrame(op: UnknownOp, requestId: number): Uint8Array[] {
  return encodeErrorFrame(op, requestId, "bad_request", `request ${op} is unknown to this release of kiseki: upgrade it`);
}

/**
 * Decodes a request. Byte strings share the memory of `header`, so copy any that you keep for long.
 * @throws ProtocolError
 */
export function decodeRequest<O extends OpName>(op: O, header: Uint8Array): RequestOf<O> {
  return codecs[op].decodeRequest(unpackMessage(header));
}

/** Like decodeRequest, for a response. */
export function decodeResponse<O extends OpName>(op: O, header: Uint8Array): ResponseOf<O> {
  return codecs[op].decodeResponse(unpackMessage(header));
}

/** Decodes an error response. */
export function decodeError(header: Uint8Array): NodeError {
  const t = tuple(unpackMessage(header), 2, "error");
  const code = text(t[0], ERROR_TEXT_MAX_LENGTH, "error code");
  const message = text(t[1], ERROR_TEXT_MAX_LENGTH, "error text");
  // A code of a newer release fails its request, not the connection.
  return new NodeError(NODE_ERRORS.find((known) => known === code) ?? "bad_request", message);
}
