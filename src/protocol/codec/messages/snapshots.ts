/** Codecs for creating, listing and deleting snapshots. See ../codec.ts. */

import { NAMESPACES_MAX } from "../../limits.ts";
import type { RequestOf, ResponseOf } from "../../messages.ts";
import { SNAPSHOT_NAME_PATTERN, SNAPSHOTS_MAX, type SnapshotInfo } from "../../model/snapshots.ts";
import { bad, count, each, items, namespace, tuple } from "../fields.ts";
import { decodeLimit, encodeLimit } from "./limits.ts";

function snapshotName(value: unknown): string {
  if (typeof value === "string" && SNAPSHOT_NAME_PATTERN.test(value)) return value;
  throw bad("snapshot", value, `name like ${SNAPSHOT_NAME_PATTERN}`);
}

function encodeSnapshot({ id, name, seq, createdMs, inodes }: SnapshotInfo): unknown[] {
  return [count(id, "snapshot id"), snapshotName(name), count(seq, "seq"), count(createdMs, "time"), count(inodes, "inodes")];
}

function decodeSnapshot(value: unknown): SnapshotInfo {
  const [id, name, seq, createdMs, inodes] = tuple(value, 5, "snapshot");
  return {
    id: count(id, "snapshot id"),
    name: snapshotName(name),
    seq: count(seq, "seq"),
    createdMs: count(createdMs, "time"),
    inodes: count(inodes, "inodes"),
  };
}

export const snapshotCreateCodec = {
  encodeRequest: (r: RequestOf<"snapshotCreate">): unknown[] => [namespace(r.ns), snapshotName(r.name), count(r.token, "token")],
  decodeRequest: (f: unknown[]): RequestOf<"snapshotCreate"> => ({
    ns: namespace(tuple(f, 3, "snapshotCreate")[0]),
    name: snapshotName(f[1]),
    token: count(f[2], "token"),
  }),
  encodeResponse: (a: ResponseOf<"snapshotCreate">): unknown[] => [encodeSnapshot(a.snapshot)],
  decodeResponse: (f: unknown[]): ResponseOf<"snapshotCreate"> => ({ snapshot: decodeSnapshot(tuple(f, 1, "snapshotCreate response")[0]) }),
};

export const snapshotListCodec = {
  encodeRequest: (r: RequestOf<"snapshotList">): unknown[] => [namespace(r.ns)],
  decodeRequest: (f: unknown[]): RequestOf<"snapshotList"> => ({ ns: namespace(tuple(f, 1, "snapshotList")[0]) }),
  encodeResponse: (a: ResponseOf<"snapshotList">): unknown[] => [each(items(a.snapshots, SNAPSHOTS_MAX, "snapshots"), encodeSnapshot)],
  decodeResponse: (f: unknown[]): ResponseOf<"snapshotList"> => ({
    snapshots: each(items(tuple(f, 1, "snapshotList response")[0], SNAPSHOTS_MAX, "snapshots"), decodeSnapshot),
  }),
};

export const snapshotDeleteRequest = {
  encodeRequest: (r: RequestOf<"snapshotDelete">): unknown[] => [namespace(r.ns), count(r.id, "snapshot id")],
  decodeRequest: (f: unknown[]): RequestOf<"snapshotDelete"> => ({
    ns: namespace(tuple(f, 2, "snapshotDelete")[0]),
    id: count(f[1], "snapshot id"),
  }),
};

export const snapshotUsageResponse = {
  encodeResponse: (a: ResponseOf<"snapshotUsage">): unknown[] => [
    encodeLimit(a.bytes, "bytes"),
    each(items(a.namespaces, NAMESPACES_MAX, "namespaces"), ({ ns, bytes }) => [namespace(ns), count(bytes, "bytes")]),
  ],
  decodeResponse: (f: unknown[]): ResponseOf<"snapshotUsage"> => ({
    bytes: decodeLimit(tuple(f, 2, "snapshotUsage response")[0], "bytes"),
    namespaces: each(items(f[1], NAMESPACES_MAX, "namespaces"), (value) => {
      const [ns, bytes] = tuple(value, 2, "usage of a namespace");
      return { ns: namespace(ns), bytes: count(bytes, "bytes") };
    }),
  }),
};
