/** Converts between the types of messages.ts and etcd's wire messages, which etcd.proto defines. */
import { create, type DescMessage, fromBinary, type MessageInitShape, toBinary } from "@bufbuild/protobuf";
import * as wire from "./etcd_pb.ts";
import {
  type Change,
  type Compare,
  type EtcdStatus,
  endOfPrefix,
  type KeyValue,
  type RangeOptions,
  type RangePage,
  type WatchRequest,
  type WatchResponse,
} from "./messages.ts";

function encode<Schema extends DescMessage>(schema: Schema, fields: MessageInitShape<Schema>): Uint8Array {
  return toBinary(schema, create(schema, fields));
}

function bytesOf(value: Uint8Array | string): Uint8Array {
  return typeof value === "string" ? Buffer.from(value) : value;
}

function textOf(bytes: Uint8Array): string {
  return Buffer.from(bytes).toString();
}

/** Without an end, the range is the single key. */
function keyRange(key: string, end = ""): { key: Uint8Array; end: Uint8Array } {
  return { key: bytesOf(key), end: bytesOf(end) };
}

/** Protobuf reads an absent message as one with default values. */
const NO_HEADER = create(wire.HeaderSchema);
const NO_ENTRY = create(wire.EntrySchema);

export function encodeRange(
  key: string,
  end: string | undefined,
  { limit, revision = 0, keysOnly = false, serializable = false, since = 0 }: RangeOptions,
): Uint8Array {
  return encode(wire.RangeRequestSchema, {
    ...keyRange(key, end),
    limit: BigInt(limit),
    revision: BigInt(revision),
    keysOnly,
    serializable,
    minModRevision: BigInt(since),
  });
}

function keyValueOf({ key, value, modRevision, lease }: wire.Entry): KeyValue {
  return { key: textOf(key), value, modRevision: Number(modRevision), lease };
}

export function decodeRange(message: Uint8Array): RangePage {
  const { header = NO_HEADER, entries, more, count } = fromBinary(wire.RangeResponseSchema, message);
  return { revision: Number(header.revision), term: Number(header.term), values: entries.map(keyValueOf), more, count: Number(count) };
}

/** Reads etcd's cluster id from the response to a range request. */
export function decodeClusterId(message: Uint8Array): bigint {
  const { header = NO_HEADER } = fromBinary(wire.RangeResponseSchema, message);
  return header.clusterId;
}

function comparisonOf(compare: Compare): MessageInitShape<typeof wire.ComparisonSchema> {
  if ("value" in compare)
    return { target: wire.Target.VALUE, key: bytesOf(compare.key), operand: { case: "value", value: bytesOf(compare.value) } };
  const target = wire.Target.MOD_REVISION;
  if ("modRevision" in compare)
    return { target, key: bytesOf(compare.key), operand: { case: "modRevision", value: BigInt(compare.modRevision) } };
  const { prefix, unchangedSince } = compare;
  return {
    operator: wire.Operator.LESS,
    target,
    ...keyRange(prefix, endOfPrefix(prefix)),
    operand: { case: "modRevision", value: BigInt(unchangedSince + 1) },
  };
}

function operationOf(change: Change): MessageInitShape<typeof wire.OperationSchema> {
  if ("remove" in change) return { kind: { case: "delete", value: keyRange(change.remove, change.end) } };
  return { kind: { case: "put", value: { key: bytesOf(change.put), value: bytesOf(change.value), lease: change.lease ?? 0n } } };
}

export function encodeTxn(compares: readonly Compare[], changes: readonly Change[]): Uint8Array {
  return encode(wire.TxnRequestSchema, { comparisons: compares.map(comparisonOf), operations: changes.map(operationOf) });
}

export function decodeTxn(message: Uint8Array): { succeeded: boolean; revision: number } {
  const { header = NO_HEADER, succeeded } = fromBinary(wire.TxnResponseSchema, message);
  return { succeeded, revision: Number(header.revision) };
}

/** Requests fragmentation of oversized responses. */
export function encodeWatch({ key, end, fromRevision, id = 0, putsOnly = false }: WatchRequest): Uint8Array {
  const filters = putsOnly ? [wire.Filter.NO_DELETE] : [];
  const value = { ...keyRange(key, end), fromRevision: BigInt(fromRevision), filters, id: BigInt(id), fragment: true };
  return encode(wire.WatchRequestSchema, { kind: { case: "create", value } });
}

export function encodeWatchEnd(id: number): Uint8Array {
  return encode(wire.WatchRequestSchema, { kind: { case: "cancel", value: { id: BigInt(id) } } });
}

/** Requests a progress notification. Any response will do. */
export function encodeWatchProgress(): Uint8Array {
  return encode(wire.WatchRequestSchema, { kind: { case: "progress", value: {} } });
}

export function decodeWatch(message: Uint8Array): WatchResponse {
  const { header = NO_HEADER, id, canceled, compactedRevision, fragment, events } = fromBinary(wire.WatchResponseSchema, message);
  return {
    id: Number(id),
    revision: Number(header.revision),
    canceled,
    compacted: compactedRevision !== 0n,
    fragment,
    events: events.map(({ entry = NO_ENTRY, deleted }) => ({ ...keyValueOf(entry), deleted })),
  };
}

/** Why etcd has refused to create a watch; null: this is another response. Such a response does not name the watch. */
export function decodeWatchRefusal(message: Uint8Array): string | null {
  const { created, canceled, cancelReason } = fromBinary(wire.WatchResponseSchema, message);
  return created && canceled ? cancelReason : null;
}

export function encodeAuthenticate(user: string, password: string): Uint8Array {
  return encode(wire.AuthenticateRequestSchema, { user, password });
}

export function decodeToken(message: Uint8Array): string {
  return fromBinary(wire.AuthenticateResponseSchema, message).token;
}

export function encodeLeaseGrant(ttlSeconds: number): Uint8Array {
  return encode(wire.LeaseGrantRequestSchema, { ttlSeconds: BigInt(ttlSeconds) });
}

export function encodeLease(id: bigint): Uint8Array {
  return encode(wire.LeaseRequestSchema, { id });
}

/** Decodes a grant or keep-alive response. `ttlSeconds` is 0 if the lease does not exist. */
export function decodeLease(message: Uint8Array): { id: bigint; ttlSeconds: number; term: number } {
  const { header = NO_HEADER, id, ttlSeconds } = fromBinary(wire.LeaseResponseSchema, message);
  return { id, ttlSeconds: Number(ttlSeconds), term: Number(header.term) };
}

/** `physical` delays the response until the member has freed the old revisions. */
export function encodeCompaction(revision: number, physical: boolean): Uint8Array {
  return encode(wire.CompactionRequestSchema, { revision: BigInt(revision), physical });
}

/** One member's alarm applies to all members until it is disarmed. */
export function encodeAlarmEnd(member: bigint): Uint8Array {
  return encode(wire.AlarmRequestSchema, { action: wire.AlarmAction.DEACTIVATE, memberId: member, type: wire.AlarmType.NO_SPACE });
}

/** Members that have no space. */
export function decodeAlarms(message: Uint8Array): bigint[] {
  const { alarms } = fromBinary(wire.AlarmResponseSchema, message);
  return alarms.filter(({ type }) => type === wire.AlarmType.NO_SPACE).map(({ memberId }) => memberId);
}

export function decodeStatus(message: Uint8Array): EtcdStatus {
  const { header = NO_HEADER, version, databaseBytes, leaderId, errors, quotaBytes } = fromBinary(wire.StatusResponseSchema, message);
  const isLeader = leaderId !== 0n && leaderId === header.memberId;
  // Each is an AlarmMember as text: "memberID:1234 alarm:CORRUPT".
  const alarms = new Set(errors.flatMap((error) => /alarm:\s*(\w+)/.exec(error)?.[1] ?? []));
  return { version, bytes: Number(databaseBytes), quotaBytes: quotaBytes > 0n ? Number(quotaBytes) : null, isLeader, alarms: [...alarms] };
}
