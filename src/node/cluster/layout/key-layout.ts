/**
 * The table of a cluster's keys in etcd, all below one prefix. Keys name tenants, namespaces and nodes in clear.
 * The log's values are encrypted records.
 *
 * The key ~head below ~grants/ and below ~revoked/ is rewritten with each change of that set.
 */
import type { Change } from "../etcd/messages.ts";

/** Sequence numbers are padded to this many digits, so that keys sort numerically. */
const SEQ_DIGITS = 14;

export const STORE_OK = "ok";
/** Every node keeps the keys before this one in memory. Those from here on are many or change constantly, and are read selectively. */
export const LOGS = "~";

/** The keys of one kind. A call with a name for each part gives one key. */
export interface KeyKind<Parts extends readonly string[] = readonly string[]> {
  (...names: { [I in keyof Parts]: string }): string;
  /** The prefix of the keys whose first parts have these names. */
  below(...names: string[]): string;
  /** The start of each key, before its parts. */
  readonly kind: string;
  readonly parts: Parts;
}

function keyKind<const Parts extends readonly string[]>(kind: string, ...parts: Parts): KeyKind<Parts> {
  const key = (...names: readonly string[]): string => [kind, ...names].join("/");
  return Object.assign(key, { below: (...names: string[]) => key(...names, ""), kind, parts });
}

export const Key = {
  /** The cluster format. */
  format: keyKind("format"),
  /** The node's address, while it is live. */
  node: keyKind("node", "NODE"),
  /** Identifies a node's locked data directory, while it is live. */
  process: keyKind("process", "NODE"),
  /** A node's fabrics, while it is live. */
  fabrics: keyKind("fabrics", "NODE"),
  /** A node's chunk servers, while it is live. */
  servers: keyKind("servers", "NODE"),
  /** `ok`, or why a node cannot reach the chunk store, while it is live. */
  store: keyKind("store", "NODE"),
  /** A node's faults and the nodes that it cannot reach, while it is live. */
  health: keyKind("health", "NODE"),
  /** The `TENANT/NAMESPACE` of which a node fetches a copy, or empty, while it is live. */
  copying: keyKind("copying", "NODE"),
  /** Why a node refuses to serve, delete or back up. */
  problem: keyKind("problem", "NODE"),
  /** A node's address, until it is removed. */
  member: keyKind("member", "NODE"),
  /** A node's version and capabilities. */
  release: keyKind("release", "NODE"),
  /** The node must own no tenant until it restarts. */
  drain: keyKind("drain", "NODE"),
  /** The id of a node's data directory, to which its `has/` keys apply. */
  folder: keyKind("folder", "NODE"),
  /** The tenant's owner; the key's revision is the ownership epoch. */
  owner: keyKind("owner", "TENANT"),
  /** The node that should claim the tenant next. */
  successor: keyKind("successor", "TENANT"),
  /** The node to which the tenant returns. */
  home: keyKind("home", "TENANT"),
  /** The tenant's voluntary move, until its next owner serves it and a mount has followed. */
  moving: keyKind("moving", "TENANT"),
  /** The nodes to which the tenant's mounts did not follow, separated by spaces. */
  undone: keyKind("undone", "TENANT"),
  /** The tenant exists. */
  tenant: keyKind("tenant", "TENANT"),
  /** The data directory that the tenant is being imported from. */
  import: keyKind("import", "TENANT"),
  /** The current names of a tenant's renamed namespaces. */
  names: keyKind("names", "TENANT"),
  /** The number of a tenant's wrapped data keys, which only the nodes store. */
  keys: keyKind("keys", "TENANT"),
  /** A digest of the valid wrapped keys. */
  keymark: keyKind("keymark", "TENANT"),
  /** How many of a tenant's keys have reached a quorum of its replicas. */
  keyquorum: keyKind("keyquorum", "TENANT"),
  /** Each node must destroy the tenant's keys before it serves. */
  shredded: keyKind("shredded", "TENANT"),
  /** The namespace's id, in hexadecimal. */
  ns: keyKind("ns", "TENANT", "NAMESPACE"),
  /** The namespace is deleted, and can be revived until this time. */
  retired: keyKind("kept", "TENANT", "NAMESPACE"),
  /** Inode numbers below this one may have been granted. */
  inos: keyKind("inos", "TENANT", "NAMESPACE"),
  /** The namespace's log is truncated up to this delta. */
  base: keyKind("base", "TENANT", "NAMESPACE"),
  /** The namespaces that the session has changed. */
  session: keyKind("session", "TENANT", "SESSION"),
  /** The store may still execute a deletion of the chunk's object. */
  deleting: keyKind("deleting", "TENANT", "CHUNK"),
  /** The suffix of the chunk's name; an object with a former name may vanish at any time. */
  renamed: keyKind("renamed", "TENANT", "CHUNK"),
  /** The number of wrapped keys on the node's disk, or `shredded`. */
  hasKeys: keyKind("has", "NODE", "TENANT"),
  /** The newest delta on the node's disk. */
  has: keyKind("has", "NODE", "TENANT", "NAMESPACE"),
  /** The node's copy of the namespace is corrupt. */
  corrupt: keyKind("corrupt", "NODE", "TENANT", "NAMESPACE"),
  /** The operator's settings; below cluster format 6 also revocations and grants. */
  file: keyKind("file", "PATH"),
  /** When the last good full backup began, in ISO 8601. It is only shown, so it belongs to no format. */
  lastBackup: keyKind("last-backup"),
  /** The record of a grant. */
  grants: keyKind("~grants", "SERIAL", "TENANT"),
  /** A revocation, as its line in `pki/revoked`. */
  revoked: keyKind("~revoked", "SERIAL"),
  /** The id of the last transaction of the tenant's log. */
  head: keyKind("~head", "TENANT"),
  /** A part of a journal entry. */
  log: keyKind("~log", "TENANT", "NAMESPACE", "SEQ", "PART-PARTS"),
  /** How far a writer's run has come, which shows an etcd that was restored from a backup. */
  runs: keyKind("~history/runs", "WRITER"),
  /** The newest of the writers' positions. */
  latest: keyKind("~history/latest"),
  /** The cluster was restored, and does not hold its chunk store yet. */
  guest: keyKind("~history/guest"),
  /** The number of the chunk store's term that the cluster belongs to; absent until it has seen a claim. */
  term: keyKind("~history/term"),
  /** `COUNT RESERVATION`, set by the switch of `kiseki move-chunks`. A cluster file with fewer `moves` is refused. */
  moves: keyKind("~history/moves"),
  /** `RECORD CREATOR`: the cluster's mark in the store that it uses after this many moves, and the node or command that created it. */
  storeMark: keyKind("~history/mark", "MOVES"),
  /** Set by a recovery: the `instance` of the only valid cluster file. */
  instance: keyKind("~history/instance"),
  /** The certificate of the CA. A cluster file with another one is refused. */
  ca: keyKind("~history/ca"),
  /** Written to test whether etcd has free space again. */
  room: keyKind("~room", "NODE"),
} as const;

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
  return Key.log(tenant, namespace, seqName(seq), `${part}-${parts}`);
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

/** `untilSec` is Unix time. `mark` (hexadecimal) keeps a stale key from hiding a later namespace of the same name. */
export function formatRetired(untilSec: number, mark: string): string {
  return `${untilSec} ${mark}`;
}

/** The time until which the namespace with this mark is kept, or null if it is not deleted. */
export function parseRetired(text: string | null, mark: string): number | null {
  const [untilSec, of] = (text ?? "").split(" ");
  return of === mark ? Number(untilSec) : null;
}

/** Returns `change` with its keys below `prefix`. */
export function below(prefix: string, change: Change): Change {
  if ("put" in change) return { ...change, put: prefix + change.put };
  return { remove: prefix + change.remove, ...(change.end === undefined ? {} : { end: prefix + change.end }) };
}
