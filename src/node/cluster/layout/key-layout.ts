/**
 * The table of a cluster's keys in etcd, all below one prefix. "The keys in etcd" in docs/internals/FORMATS.md says what each holds. Keys
 * name tenants, namespaces and nodes in clear. The log's values are encrypted records.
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
  format: keyKind("format"),
  node: keyKind("node", "NODE"),
  process: keyKind("process", "NODE"),
  fabrics: keyKind("fabrics", "NODE"),
  servers: keyKind("servers", "NODE"),
  store: keyKind("store", "NODE"),
  copying: keyKind("copying", "NODE"),
  problem: keyKind("problem", "NODE"),
  member: keyKind("member", "NODE"),
  release: keyKind("release", "NODE"),
  drain: keyKind("drain", "NODE"),
  folder: keyKind("folder", "NODE"),
  owner: keyKind("owner", "TENANT"),
  tenant: keyKind("tenant", "TENANT"),
  import: keyKind("import", "TENANT"),
  names: keyKind("names", "TENANT"),
  keys: keyKind("keys", "TENANT"),
  keymark: keyKind("keymark", "TENANT"),
  keyquorum: keyKind("keyquorum", "TENANT"),
  shredded: keyKind("shredded", "TENANT"),
  ns: keyKind("ns", "TENANT", "NAMESPACE"),
  kept: keyKind("kept", "TENANT", "NAMESPACE"),
  inos: keyKind("inos", "TENANT", "NAMESPACE"),
  base: keyKind("base", "TENANT", "NAMESPACE"),
  session: keyKind("session", "TENANT", "SESSION"),
  deleting: keyKind("deleting", "TENANT", "CHUNK"),
  renamed: keyKind("renamed", "TENANT", "CHUNK"),
  hasKeys: keyKind("has", "NODE", "TENANT"),
  has: keyKind("has", "NODE", "TENANT", "NAMESPACE"),
  corrupt: keyKind("corrupt", "NODE", "TENANT", "NAMESPACE"),
  file: keyKind("file", "PATH"),
  grants: keyKind("~grants", "SERIAL", "TENANT"),
  revoked: keyKind("~revoked", "SERIAL"),
  head: keyKind("~head", "TENANT"),
  log: keyKind("~log", "TENANT", "NAMESPACE", "SEQ", "PART-PARTS"),
  runs: keyKind("~history/runs", "WRITER"),
  latest: keyKind("~history/latest"),
  guest: keyKind("~history/guest"),
  term: keyKind("~history/term"),
  moves: keyKind("~history/moves"),
  instance: keyKind("~history/instance"),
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
