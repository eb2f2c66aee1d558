/** A tenant's namespaces and their snapshots. */
import { bytes, count, flag, list, mapped, matching, oneOf, operation, optional, struct, type TypeOf } from "../codec/fields.ts";
import { NAMES_MAC_BYTES, NAMESPACES_MAX, RENAMED_MAX, RETIRED_MAX } from "../limits.ts";
import { EXPIRED_AT_ONCE_MAX, HOLDS_MAX, KEEP_REASONS, SNAPSHOT_NAME_PATTERN, SNAPSHOTS_MAX } from "../model/snapshots.ts";
import { countOrNone, namespace, namespaceName } from "./common.ts";
import { grantIdentity } from "./grants.ts";

const renamed = struct({
  /** The table's version is incremented by each change. */
  version: count,
  names: list(struct({ ns: namespaceName, name: namespaceName }), RENAMED_MAX),
  /** A MAC under the tenant's keys (client/crypto/renamed-namespaces.ts), so the node cannot forge the names. */
  mac: bytes(NAMES_MAC_BYTES),
});
/**
 * The current names of a tenant's renamed namespaces. Requests (`ns`) and key derivation always use a namespace's original name. Namespaces
 * that are not listed still have that name.
 */
export type RenamedNamespaces = TypeOf<typeof renamed>;

const retired = struct({ name: namespace, untilSec: count });
export type RetiredNamespace = TypeOf<typeof retired>;

export const NAMESPACE_OPS = {
  /** `names` are the original names. `renamed` is null if no namespace was renamed. */
  namespaceList: operation(
    20,
    {},
    mapped(
      struct({ names: list(namespace, NAMESPACES_MAX), renamed: optional(renamed) }),
      ({ names, renamed }) => ({ names, renamed: renamed ?? null }),
      ({ names, renamed }) => (renamed === null ? { names } : { names, renamed }),
    ),
  ),
  namespaceCreate: operation(21, { name: namespace }, {}),
  namespaceDelete: operation(22, { name: namespace, force: flag }, {}),
  /** Deletes a namespace and its content, but keeps it revivable for `keepSeconds`. */
  namespaceRetire: operation(54, { name: namespace, keepSeconds: count }, {}),
  /** Restores the most recently retired namespace of this name. */
  namespaceRevive: operation(55, { name: namespace }, {}),
  /** The revivable namespaces, and when each is deleted permanently (Unix time). */
  namespaceRetired: operation(56, {}, { retired: list(retired, RETIRED_MAX) }),
  /** Replaces namespaceList's `renamed`. Fails with "exists" if the version is not the next one, or two namespaces get one name. */
  namespaceRename: operation(57, { renamed }, {}),
};

const snapshotName = matching(SNAPSHOT_NAME_PATTERN);
const snapshot = struct({
  /** The snapshot's id is chosen by the node. It rises with the clock, so a namespace that was re-created or restored does not reuse it. */
  id: count,
  name: snapshotName,
  /** The snapshot has the namespace's deltas up to this sequence number. */
  seq: count,
  /** The node's clock, in milliseconds since the epoch. */
  createdMs: count,
  inodes: count,
  /** The grant that has created the snapshot. Absent: the administrator has, which is anyone who may use the whole tenant. */
  creator: optional(grantIdentity),
});
export type SnapshotInfo = TypeOf<typeof snapshot>;

const LISTED_MAX = SNAPSHOTS_MAX.administrator + SNAPSHOTS_MAX.grants;

const hold = struct({ id: count, tag: snapshotName });

/** `ns` is a live namespace, except in snapshotUse. */
export const SNAPSHOT_OPS = {
  /**
   * Flushes the write-behind of all mounts first. "exists" if the name is taken, unless by a request with the same random `token`.
   * `isRotation`: the sender deletes its older snapshots next. Grants cannot make the administrator's rotation fail.
   */
  snapshotCreate: operation(130, { ns: namespace, name: snapshotName, token: count, isRotation: optional(flag) }, { snapshot }),
  /** Lists a namespace's snapshots, oldest first. `only` omits those of other names. `sizes`, which no grant gets, has their bytes. */
  snapshotList: operation(
    131,
    { ns: namespace, only: optional(snapshotName) },
    { snapshots: list(snapshot, LISTED_MAX), holds: list(hold, HOLDS_MAX), sizes: optional(list(countOrNone, LISTED_MAX)) },
  ),
  /** Succeeds if the snapshot does not exist, and fails if it is held. Its space is freed after the response. */
  snapshotDelete: operation(132, { ns: namespace, id: count }, {}),
  /** Adds or releases a hold. While a snapshot has one, neither it nor its namespace can be deleted. Repeating it changes nothing. */
  snapshotHold: operation(133, { ns: namespace, id: count, tag: snapshotName, isHeld: flag }, {}),
  /** Deletes those of the snapshots that nobody needs. `keptBy` has the reasons for each, in order; none: it no longer exists. */
  snapshotExpire: operation(
    134,
    { ns: namespace, ids: list(count, EXPIRED_AT_ONCE_MAX) },
    { keptBy: list(list(oneOf(KEEP_REASONS), KEEP_REASONS.length), EXPIRED_AT_ONCE_MAX) },
  ),
  /** The snapshot with this address counts as mounted until the session ends. */
  snapshotUse: operation(135, { ns: namespace }, {}),
  /** The namespaces that may have a held snapshot. It opens none, and so includes those that were not open since the node started. */
  snapshotHeld: operation(136, {}, { names: list(namespace, NAMESPACES_MAX) }),
  /**
   * The bytes that deleting all snapshots would free: of the tenant's quota, and in each namespace whose snapshots keep any.
   * null: the node is still counting, and a later request gets the result.
   */
  snapshotUsage: operation(155, {}, { bytes: countOrNone, namespaces: list(struct({ ns: namespace, bytes: count }), NAMESPACES_MAX) }),
};
