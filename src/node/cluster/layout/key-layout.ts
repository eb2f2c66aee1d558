/**
 * A cluster's keys in etcd, all below one prefix. Keys name tenants, namespaces and nodes. The log's values are encrypted records.
 *
 *     format                          the cluster format: see cluster-format.ts
 *     node/<node>                     its address, while the node is live
 *     process/<node>                  identifies its locked data directory, while the node is live: see node-id.ts
 *     fabrics/<node>                  its fabrics, while the node is live
 *     servers/<node>                  its chunk servers, while the node is live: see published-servers.ts
 *     store/<node>                    STORE_OK, or why it cannot reach the chunk store, while the node is live
 *     problem/<node>                  why it refuses to serve, delete or back up: see recovery/etcd-witness.ts
 *     member/<node>                   its address, until the node is removed
 *     release/<node>                  its version and capabilities, written with member/<node>: see node-release.ts
 *     drain/<node>                    it must own no tenant until it restarts
 *     folder/<node>                   the id of its data directory, to which its has/ keys apply
 *     owner/<tenant>                  the owner; the key's revision is the ownership epoch
 *     tenant/<tenant>                 the tenant exists
 *     import/<tenant>                 the data directory that it is being imported from: see import/import-directory.ts
 *     ns/<tenant>/<namespace>         the namespace's mark, in hexadecimal
 *     kept/<tenant>/<namespace>       it is deleted, and revivable until this time (formatKept): see kept-namespaces.ts
 *     names/<tenant>                  the current names of its renamed namespaces
 *     inos/<tenant>/<namespace>       inode numbers below this one may have been granted
 *     session/<tenant>/<session>      the namespaces that it has changed
 *     deleting/<tenant>/<chunk>       the owner is deleting the chunk's object: see chunk-deletions.ts
 *     renamed/<tenant>/<chunk>        the chunk's name suffix; an object with a former name may vanish at any time
 *     keys/<tenant>                   the number of wrapped data keys, which only the nodes store
 *     keymark/<tenant>                a digest of the valid wrapped keys
 *     shredded/<tenant>               each node must destroy the tenant's keys before it serves
 *     base/<tenant>/<namespace>       the log is truncated up to this delta
 *     has/<node>/<tenant>/<namespace> the newest delta on the node's disk (formatHas)
 *     corrupt/<node>/<tenant>/<ns>    the node's copy of the namespace is corrupt: see corrupt-copies.ts
 *     has/<node>/<tenant>             the number of keys on the node's disk, or "shredded"
 *     file/<path>                     operator settings: see shared-files.ts; below format 6 also grants/file-mirror.ts
 *
 * Every node keeps the keys above in memory. Those below are many or change constantly, and are read selectively, so they sort last (LOGS).
 *
 *     ~grants/<serial>/<tenant>       the record of a grant: see grants/shared-grants.ts
 *     ~head/<tenant>                  the id of the last transaction of the tenant's log
 *     ~history/...                    the cluster's position: see recovery/etcd-history.ts
 *     ~log/<tenant>/<namespace>/<seq>/<part>-<parts>
 *     ~revoked/<serial>               a revocation, as its line in pki/revoked
 */
import type { Change } from "../etcd/messages.ts";

/** Sequence numbers are padded to this many digits, so that keys sort numerically. */
const SEQ_DIGITS = 14;

export const STORE_OK = "ok";
export const LOGS = "~";
export const HEAD = "~head/";
export const LOG = "~log/";
export const GRANT_RECORDS = "~grants/";
export const REVOCATIONS = "~revoked/";

export interface LogKey {
  readonly tenant: string;
  readonly namespace: string;
  readonly seq: number;
  readonly part: number;
  readonly parts: number;
}

export function seqName(seq: number): string {
  return seq.toString(16).padStart(SEQ_DIGITS, "0");
}

export function logKey({ tenant, namespace, seq, part, parts }: LogKey): string {
  return `${LOG}${tenant}/${namespace}/${seqName(seq)}/${part}-${parts}`;
}

/** @throws Error if it is not a log key */
export function parseLogKey(key: string): LogKey {
  const match = /^~log\/([^/]+)\/([^/]+)\/([0-9a-f]+)\/(\d+)-(\d+)$/.exec(key);
  if (match === null) throw new Error(`${key}: not a key of the log`);
  const [, tenant = "", namespace = "", seq = "", part = "", parts = ""] = match;
  return { tenant, namespace, seq: Number.parseInt(seq, 16), part: Number(part), parts: Number(parts) };
}

/** A node's progress in a namespace: its newest delta, and the mark (hexadecimal) that tells namespaces of one name apart. */
export function formatHas(seq: number, mark: string): string {
  return `${seq} ${mark}`;
}

/** The node's newest delta of the namespace with this mark, or 0. */
export function parseHas(text: string | null, mark: string): number {
  const [seq = "0", of] = (text ?? "").split(" ");
  return of === mark ? Number(seq) : 0;
}

export function corruptKey(node: string, tenant: string, namespace: string): string {
  return `corrupt/${node}/${tenant}/${namespace}`;
}

/** `untilSec` is Unix time. `mark` (hexadecimal) keeps a stale key from hiding a later namespace of the same name. */
export function formatKept(untilSec: number, mark: string): string {
  return `${untilSec} ${mark}`;
}

/** Until when the namespace with this mark is kept; null: it is not deleted. */
export function parseKept(text: string | null, mark: string): number | null {
  const [untilSec, of] = (text ?? "").split(" ");
  return of === mark ? Number(untilSec) : null;
}

/** The same change, below a prefix. */
export function below(prefix: string, change: Change): Change {
  if ("put" in change) return { ...change, put: prefix + change.put };
  return { remove: prefix + change.remove, ...(change.end === undefined ? {} : { end: prefix + change.end }) };
}
