/** Free space, quotas, credits and garbage collection. */
import { type Codec, count, flag, inline, integer, list, oneOf, operation, optional, struct, type TypeOf } from "../codec/fields.ts";
import { CHUNK_PARTS, NAMESPACES_MAX } from "../limits.ts";
import { QUOTA_SCOPES } from "../model/volumes.ts";
import { countOrNone, namespace } from "./common.ts";

/** The resources that a tenant's limits count. */
export const COUNTED = ["bytes", "inodes", "namespaces"] as const;
export type Counted = (typeof COUNTED)[number];

function counted<F>(field: F): Record<Counted, F> {
  return { bytes: field, inodes: field, namespaces: field };
}

const UNCHANGED = -2;

/** A new limit. null: no limit; undefined: unchanged. */
const change: Codec<number | null | undefined> = {
  encode: (value, what) => (value === undefined ? UNCHANGED : countOrNone.encode(value, what)),
  decode: (input, what) => (input === UNCHANGED ? undefined : countOrNone.decode(input, what)),
};

const credit = {
  granted: count,
  /** The tenant's limit, not the disk, kept the grant below `needed`. */
  overQuota: flag,
  /** Chunks are in a directory of the node, not in an object store. */
  isOwnDisk: flag,
};

const gcReport = struct({
  /** The number of chunks examined. */
  chunks: count,
  bytes: count,
  /** The number of chunks that were deleted, or are to be deleted. */
  freedChunks: count,
  freedBytes: count,
  /** Unreferenced, but held by a session, or recently uploaded or referenced. */
  keptChunks: count,
  keptBytes: count,
});
/** The result of a sweep for unreferenced chunks. Bytes are encrypted sizes. */
export type GcReport = TypeOf<typeof gcReport>;

/** Why background work gets no space. It can wait for a "collection" or a "backup", but not for a full "quota" or "disk". */
const SPARE_OBSTACLES = ["none", "collection", "backup", "quota", "disk"] as const;

/** A usage of null is unknown, as in a corrupt namespace. `retainedBytes` are those that only snapshots keep. */
const namespaceSums = struct({
  ns: namespace,
  bytes: countOrNone,
  inodes: countOrNone,
  limitBytes: countOrNone,
  limitInodes: countOrNone,
  snapshots: countOrNone,
  retainedBytes: countOrNone,
  scope: oneOf(QUOTA_SCOPES),
});
export type NamespaceSums = TypeOf<typeof namespaceSums>;

export const SPACE_OPS = {
  statfs: operation(23, { ns: namespace }, { totalBytes: count, freeBytes: count, inodes: count, freeInodes: countOrNone }),
  /** Deletes the unreferenced, unheld chunks whose ids begin with the byte `part`. `dryRun` only reports them. */
  gc: operation(25, { part: integer(0, CHUNK_PARTS - 1), dryRun: flag }, gcReport),
  /**
   * Sets the session's space credit to `bytes`, or less if less is free. Credit never shrinks unless the session asks for that. Uploads and
   * commits consume it, and other sessions see it as used space. `needed` is the minimum to proceed; when space is short, little more is
   * granted. A large need that does not fit may leave the credit as it was. With `mayOverdraw`, the need may come from the quota's overdraft.
   */
  credit: operation(27, { bytes: count, needed: count, mayOverdraw: optional(flag) }, credit),
  /** Returns the tenant's limits, after any change. A change requires the CA's holder. */
  tenantLimit: operation(28, counted(change), { limits: inline(struct(counted(countOrNone))), used: inline(struct(counted(count))) }),
  /**
   * Like `tenantLimit`, for one namespace. The used bytes are counted only under a limit on bytes, and are null otherwise.
   * A namespace gets its `scope` with its first limit, and keeps it.
   */
  namespaceLimit: operation(
    123,
    { ns: namespace, bytes: change, inodes: change, scope: optional(oneOf(QUOTA_SCOPES)) },
    {
      limits: inline(struct({ bytes: countOrNone, inodes: countOrNone })),
      used: inline(struct({ bytes: countOrNone, inodes: count })),
      scope: oneOf(QUOTA_SCOPES),
    },
  ),
  /** The usage and limits of every namespace, also of those without a limit. It keeps no namespace open. Since protocol 14. */
  namespaceUsage: operation(157, {}, { namespaces: list(namespaceSums, NAMESPACES_MAX) }),
  /** Like `credit`, against one namespace's quota. Commits consume it, with the chunks that they add to the namespace. */
  namespaceCredit: operation(124, { ns: namespace, bytes: count, needed: count, mayOverdraw: optional(flag) }, credit),
  /**
   * Lends spare space for copies of stored chunks: at least `needed` bytes and at most `bytes`, or else none. The session numbers its loans,
   * and ends one with `bytes` 0.
   */
  spareBorrow: operation(
    152,
    { ns: namespace, loan: count, bytes: count, needed: count },
    { granted: count, obstacle: oneOf(SPARE_OBSTACLES) },
  ),
  /**
   * The used space that only unreachable mounts keep: their deleted open files, in each namespace that has any, and for the tenant also their
   * uncommitted chunks. Since protocol 14.
   */
  silentUsage: operation(
    156,
    {},
    { bytes: count, inodes: count, namespaces: list(struct({ ns: namespace, bytes: count, inodes: count }), NAMESPACES_MAX) },
  ),
  /** A write was refused, so background work and silent sessions must return their space. While `isPending`, the write should wait and try again. */
  spareRecall: operation(153, { ns: namespace, overQuota: flag }, { isPending: flag }),
};
