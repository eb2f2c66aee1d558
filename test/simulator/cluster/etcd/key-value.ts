/** etcd's Range and Txn requests, on the model's store. Field numbers are those of api/etcdserverpb/rpc.proto. */
import { GrpcError, INVALID_ARGUMENT } from "#node/cluster/etcd/grpc.ts";
import type { KeyValue } from "#node/cluster/etcd/messages.ts";
import { type ProtoFields, ProtoWriter } from "./protobuf.ts";
import { contains, type KeyRange, type Operation, type Store } from "./store.ts";

/** etcd's default --max-txn-ops. */
const TXN_MAX_OPERATIONS = 128;
const TARGET_VALUE = 3;
const RESULT_LESS = 2;

export function rangeOf(fields: ProtoFields): KeyRange {
  return { key: fields.text(1), end: fields.text(2) };
}

export function encodeKeyValue({ key, value, modRevision, lease }: KeyValue): ProtoWriter {
  return new ProtoWriter().bytes(1, key).number(3, modRevision).bytes(5, value).number(6, lease);
}

/** Adds the result to `response`. @returns the work that etcd does for it: the keys of the index that it visits, and the values that it loads */
export function readRange(store: Store, request: ProtoFields, response: ProtoWriter): number {
  const all = store.range(rangeOf(request), request.number(4));
  const [limit, since] = [request.number(3) || all.length, request.number(10)];
  const found = all.filter(({ modRevision }) => modRevision >= since);
  for (const value of found.slice(0, limit))
    response.message(2, encodeKeyValue(request.number(8) === 0 ? value : { ...value, value: new Uint8Array(0) }));
  response.number(3, found.length > limit).number(4, all.length);
  return all.length + (since === 0 ? Math.min(limit, all.length) : all.length);
}

/** @throws GrpcError for a transaction that etcd refuses before it compares anything */
export function operationsOf(txn: ProtoFields): Operation[] {
  const operations = txn.messages(2).map((operation): Operation => {
    if (operation.bytes(2).length === 0) return { remove: rangeOf(operation.message(3)) };
    const put = operation.message(2);
    return { put: { key: put.text(1), value: new Uint8Array(put.bytes(2)), lease: put.bigint(3) } };
  });
  if (operations.length > TXN_MAX_OPERATIONS) throw new GrpcError(INVALID_ARGUMENT, "etcdserver: too many operations in txn request");
  const puts = operations.flatMap((operation) => ("put" in operation ? [operation.put.key] : []));
  const removesPut = operations.some((operation) => "remove" in operation && puts.some((key) => contains(operation.remove, key)));
  if (removesPut || new Set(puts).size < puts.length)
    throw new GrpcError(INVALID_ARGUMENT, "etcdserver: duplicate key given in txn request");
  return operations;
}

/** Only the comparisons that kiseki makes: a value is equal, a revision is equal or less. */
export function comparesHold(store: Store, txn: ProtoFields): boolean {
  return txn.messages(1).every((compare) => {
    const found = store.range({ key: compare.text(3), end: compare.text(64) });
    if (compare.number(2) === TARGET_VALUE)
      return found.length > 0 && found.every(({ value }) => Buffer.compare(value, compare.bytes(7)) === 0);
    const revisions = found.length === 0 ? [0] : found.map(({ modRevision }) => modRevision);
    return revisions.every((revision) =>
      compare.number(1) === RESULT_LESS ? revision < compare.number(6) : revision === compare.number(6),
    );
  });
}
