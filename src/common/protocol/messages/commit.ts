/** Changes of a shard's records: the delta, and its result. */
import {
  bad,
  type Codec,
  count,
  type Field,
  flag,
  integer,
  list,
  mapped,
  nullable,
  oneOf,
  operation,
  optional,
  signed,
  struct,
  type Tuple,
  type TypeOf,
  tuple,
} from "../codec/fields.ts";
import { ProtocolError } from "../errors.ts";
import {
  CHANGED_RANGES_MAX,
  CLAIMED_RANGES_MAX,
  COMMIT_CHUNKS_MAX,
  COMMIT_ITEMS_MAX,
  COMMIT_VALUES_MAX_BYTES,
  GET_KEYS_MAX,
  LEASE_INOS_MAX,
  RECORD_CHUNKS_MAX,
} from "../limits.ts";
import { receipts } from "./chunks.ts";
import { byteRange, chunkId, inode, namespace, someInodes } from "./common.ts";
import { bundle, counters, key, link, nsec, recordOrNull, recordValue } from "./records.ts";

export type Check =
  | { kind: "version"; key: Uint8Array; version: number }
  | { kind: "absent"; key: Uint8Array }
  | { kind: "present"; key: Uint8Array }
  /** No key starts with the prefix (a directory is empty). */
  | { kind: "empty"; prefix: Uint8Array }
  /** The directory's counters have been bumped exactly `bumps` times. */
  | { kind: "bumps"; ino: number; bumps: number };

const CHECK_VERSION = 0;
const CHECK_ABSENT = 1;
const CHECK_PRESENT = 2;
const CHECK_EMPTY = 3;
const CHECK_BUMPS = 4;

const check: Codec<Check> = {
  encode(c) {
    switch (c.kind) {
      case "version":
        return [CHECK_VERSION, key(c.key, "key"), count(c.version, "version")];
      case "absent":
        return [CHECK_ABSENT, key(c.key, "key")];
      case "present":
        return [CHECK_PRESENT, key(c.key, "key")];
      case "empty":
        return [CHECK_EMPTY, key(c.prefix, "prefix")];
      case "bumps":
        return [CHECK_BUMPS, inode(c.ino, "ino"), count(c.bumps, "bumps")];
    }
  },
  decode(input) {
    const kind = Array.isArray(input) ? input[0] : undefined;
    const t = tuple(input, kind === CHECK_VERSION || kind === CHECK_BUMPS ? 3 : 2, "check");
    switch (kind) {
      case CHECK_VERSION:
        return { kind: "version", key: key(t[1], "key"), version: count(t[2], "version") };
      case CHECK_ABSENT:
        return { kind: "absent", key: key(t[1], "key") };
      case CHECK_PRESENT:
        return { kind: "present", key: key(t[1], "key") };
      case CHECK_EMPTY:
        return { kind: "empty", prefix: key(t[1], "prefix") };
      case CHECK_BUMPS:
        return { kind: "bumps", ino: inode(t[1], "ino"), bumps: count(t[2], "bumps") };
      default:
        throw bad("check", kind, "kind from 0 to 4");
    }
  },
};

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

const chunks = list(chunkId, RECORD_CHUNKS_MAX);

const put: Codec<Put> = {
  encode: (p) => [
    key(p.key, "key"),
    link(p.link, "link"),
    chunks.encode(p.chunks, "chunks"),
    recordValue(p.value, "value"),
    p.isAppend === true,
  ],
  decode(input) {
    const t = tuple(input, 5, "put");
    const p = { key: key(t[0], "key"), link: link(t[1], "link"), chunks: chunks.decode(t[2], "chunks"), value: recordValue(t[3], "value") };
    return flag(t[4], "isAppend") ? { ...p, isAppend: true } : p;
  },
};

const bump = struct({ ino: inode, links: signed, entries: signed, mtimeSec: signed, mtimeNsec: nsec });
/** Commutative change of a directory's counters. Time: the node keeps the greater of its own and this. */
export type Bump = TypeOf<typeof bump>;

const inodes = list(inode, LEASE_INOS_MAX);

const changedFile = struct({ ino: inode, ranges: nullable(list(byteRange, CHANGED_RANGES_MAX)) });
/** The bytes of a file that a delta writes, zeroes or cuts off. `ranges` null: they are unknown. */
export type ChangedFile = TypeOf<typeof changedFile>;

const delta = struct({
  /** The delta's id rises within a session. A delta that was applied is not applied again. */
  id: count,
  /** The client has the response for every id below this one, so the node may forget them. */
  resolvedBelow: count,
  checks: list(check, COMMIT_ITEMS_MAX),
  puts: list(put, COMMIT_ITEMS_MAX),
  deletes: list(key, COMMIT_ITEMS_MAX),
  /** Deletes every record under these prefixes. An inode prefix also deletes the inode's counters. */
  deletePrefixes: list(key, COMMIT_ITEMS_MAX),
  bumps: list(bump, COMMIT_ITEMS_MAX),
  /** Inodes for which the session requests a lease, such as those that this delta creates. */
  leases: inodes,
  /** Respond only when this delta and all earlier ones are durable. */
  durable: flag,
  /** Requests exclusive leases on the inodes of `leases` and `bumps` that no other session caches, for write-behind. */
  wantsExclusive: flag,
  /** The delta is a batch, built under exclusive leases. It never waits for other sessions' batches. */
  isBuffered: flag,
  /** The delta only flushes writes within the session's ranges, so other holders of ranges need no recall. */
  isWithinRanges: optional(flag),
  /** The delta moves a file's bytes to other chunks, and changes none. It needs `isWithinRanges` to be set. */
  isRelocation: optional(flag),
  /** The delta only updates access times, so other sessions get its records and keep their leases. It needs `isRelocation` to be set. */
  isAccess: optional(flag),
  /**
   * All files whose bytes the delta changes. null: there are some, and the client names them only after a refusal with "lapsed". Absent, as
   * in protocol 13: unknown. It needs the optional fields before it to be set.
   */
  changed: optional(nullable(list(changedFile, COMMIT_ITEMS_MAX))),
});
/** One atomic mutation: applied whole if every check holds, else not at all. */
export type Delta = TypeOf<typeof delta>;

/** Items, value bytes and chunk references are limited for the commit as a whole, which bounds a transaction's time. */
function withinLimits(d: Delta): Delta {
  const items = d.checks.length + d.puts.length + d.deletes.length + d.deletePrefixes.length + d.bumps.length;
  let valueBytes = 0;
  let references = 0;
  let ranges = 0;
  for (const file of d.changed ?? []) ranges += file.ranges?.length ?? 0;
  if (ranges > CHANGED_RANGES_MAX) throw new ProtocolError(`commit: ${ranges} changed ranges, at most ${CHANGED_RANGES_MAX} allowed`);
  for (const { value, chunks } of d.puts) {
    valueBytes += value.length;
    references += chunks.length;
  }
  if (items > COMMIT_ITEMS_MAX) throw new ProtocolError(`commit: ${items} items, at most ${COMMIT_ITEMS_MAX} allowed`);
  if (valueBytes > COMMIT_VALUES_MAX_BYTES)
    throw new ProtocolError(`commit: ${valueBytes} bytes in its records, at most ${COMMIT_VALUES_MAX_BYTES} allowed`);
  if (references > COMMIT_CHUNKS_MAX)
    throw new ProtocolError(`commit: ${references} references to chunks, at most ${COMMIT_CHUNKS_MAX} allowed`);
  return d;
}

const applied = struct({
  ok: flag as Field<true>,
  seq: count,
  /** The new counters, in the order of `bumps`. */
  counters: list(counters, COMMIT_ITEMS_MAX),
  /** The inodes in `leases` whose leases were granted. */
  leased: inodes,
  /** Inodes with an exclusive lease. The node sends `recall` with keepsLeases before another session reads or changes them. */
  exclusive: inodes,
  /** This id was already applied. `counters` has the current values. */
  replayed: flag,
});
const rejected = struct({
  ok: flag as Field<false>,
  /** Indexes into `checks` of those that did not hold; nothing was applied. */
  failed: list(integer(0, COMMIT_ITEMS_MAX - 1), COMMIT_ITEMS_MAX),
});
export type CommitResult = TypeOf<typeof applied> | TypeOf<typeof rejected>;

const result: Tuple<CommitResult> = {
  encode: (r, what) => (r.ok ? applied.encode(r, what) : rejected.encode(r, what)),
  decode: (input, what) => (Array.isArray(input) && input[0] === true ? applied : rejected).decode(input, what),
};

/** A file has at most 2^63 bytes, in regions of 2^26. */
export const region = integer(0, 2 ** 37 - 1);

const fate = oneOf(["unchanged", "changed", "unknown"]);
/** Whether other sessions have changed any of some bytes since a session lost their ranges. */
export type Fate = TypeOf<typeof fate>;

export const COMMIT_OPS = {
  /** `receipts` count as in chunkReceipts, but only if the delta is applied. If one is refused, the commit fails with "missing_chunk". */
  commit: operation(36, { ns: namespace, delta: mapped(delta, withinLimits, withinLimits), receipts: optional(receipts) }, result),
  /** Precedes the commit of late writes in these ranges (node/coherence/leases/lapsed-ranges.ts). Since protocol 14. */
  writeFate: operation(169, { ns: namespace, ino: inode, ranges: list(byteRange, CLAIMED_RANGES_MAX) }, { fate }),
  /** Responds when every delta acknowledged before is durable. */
  sync: operation(37, { ns: namespace }, { seq: count }),
  /** Waits for the session's turn to change the inode (node/coherence/leases/write-queues.ts). `isWaiting`: not yet; the session keeps its place and asks again. */
  queueJoin: operation(105, { ns: namespace, ino: inode, locksDirectory: flag }, { isWaiting: flag }),
  /**
   * queueJoin for a flush. The turn comes with the file's current state: its inode under a lease, and the records of as many leading
   * `regions` as fit into a response. `inode` null: the session is still waiting, and asks again.
   */
  queueFetch: operation(
    107,
    { ns: namespace, ino: inode, regions: list(region, GET_KEYS_MAX) },
    { inode: nullable(bundle), records: list(recordOrNull, GET_KEYS_MAX) },
  ),
  /** The session's next commit of the inode does not end its turn, because more deltas of the same flush follow. */
  queueKeep: operation(108, { ns: namespace, ino: inode }, {}),
  /** Gives up the session's turns or places. A commit of the inode does so too. */
  queueLeave: operation(106, someInodes, {}),
};
