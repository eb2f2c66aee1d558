/** Snapshots on the wire. A snapshot is addressed as the read-only namespace NAMESPACE@ID, so the ordinary read requests serve it. */
import { NAMESPACE_NAME_PATTERN } from "../limits.ts";

export const SNAPSHOT_NAME_MAX_LENGTH = 128;
/** A snapshot's name is fit for a directory name and a mount option, and admits ISO 8601 times. */
export const SNAPSHOT_NAME_PATTERN = /^[A-Za-z0-9][A-Za-z0-9._:+-]{0,127}$/;
/** The end of a name that kiseki has chosen: the time, and a number if a restore has found that taken. */
export const OWN_TIME = /\d{4}-\d\d-\d\dT\d{6}Z(?:-\d+)?$/;
/** Snapshots of one namespace that its administrator can create, and that all grants together can. Both must fit one response. */
export const SNAPSHOTS_MAX = { administrator: 1_024, grants: 256 } as const;
/**
 * Holds on all snapshots of one namespace, which must fit the response that lists the snapshots. A hold's tag has the syntax of a
 * snapshot's name.
 */
export const HOLDS_MAX = 4_096;
/** Why a rotation keeps a snapshot that is due for deletion. */
export const KEEP_REASONS = ["held", "mounted", "granted"] as const;
export type KeepReason = (typeof KEEP_REASONS)[number];
/** Snapshots of one snapshotExpire request. Each deletion waits for the disk. */
export const EXPIRED_AT_ONCE_MAX = 64;
/** A snapshot's id has at most 15 digits, so that it is a safe integer. */
const ID_PATTERN = /^[1-9][0-9]{0,14}$/;

export interface SnapshotAddress {
  /** The namespace's original name. */
  readonly ns: string;
  readonly id: number;
}

/** The requests that a replica serves for a snapshot. */
const READ_OPS = ["get", "inode", "lookup", "list", "range"] as const;
export type SnapshotReadOp = (typeof READ_OPS)[number];

export function isSnapshotRead(op: string, request: object): op is SnapshotReadOp {
  return "ns" in request && (request.ns as string).includes("@") && READ_OPS.some((read) => read === op);
}

export function snapshotAddress(ns: string, id: number): string {
  return `${ns}@${id}`;
}

/** Parses NAMESPACE@ID, and returns null for anything else. */
export function parseSnapshotAddress(text: string): SnapshotAddress | null {
  const at = text.indexOf("@");
  if (at < 0) return null;
  const [ns, id] = [text.slice(0, at), text.slice(at + 1)];
  return NAMESPACE_NAME_PATTERN.test(ns) && ID_PATTERN.test(id) ? { ns, id: Number(id) } : null;
}

/** The live namespace of a request's `ns`, whose keys and policy apply. */
export function namespaceOf(text: string): string {
  return parseSnapshotAddress(text)?.ns ?? text;
}
