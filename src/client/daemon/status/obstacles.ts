/**
 * Tells what a blocked call waits for. Following each call through its promises would slow every request, so this infers the cause from the
 * waits of the call's inode, and then from those of the whole mount.
 */
import type { Obstacle } from "#client/control/blocked-calls.ts";
import type { WaitKind } from "#client/fs/inodes/long-waits.ts";
import type { OpName } from "#common/protocol/messages.ts";

export interface Evidence {
  /** The FUSE operation. */
  readonly operation: string;
  readonly inodeWaits: ReadonlySet<WaitKind>;
  readonly hasLocalHolder: boolean;
  readonly isNodeSilent: boolean;
  /** The mount's requests to which the node is slow to respond. */
  readonly lateRequests: ReadonlySet<OpName>;
  /** Another client is slow to acknowledge a recall in the call's namespace. */
  readonly hasLateRecall: boolean;
  readonly isTransferring: boolean;
}

export function obstacleOf(evidence: Evidence): Obstacle {
  const { operation, inodeWaits, lateRequests, hasLateRecall, isTransferring } = evidence;
  if (evidence.hasLocalHolder) return "lock";
  if (evidence.isNodeSilent) return "node";
  const isLocking = operation === "flock" || operation === "setlk" || operation === "getlk";
  if (isLocking && (inodeWaits.has("lock") || lateRequests.has("lock"))) return "lock";
  const known = (["recall", "store", "space"] as const).find((kind) => inodeWaits.has(kind));
  if (known !== undefined) return known;
  if (lateRequests.size > 0 && hasLateRecall) return "recall";
  if (isTransferring && (operation === "read" || lateRequests.size === 0)) return "store";
  if (lateRequests.has("credit") || lateRequests.has("namespaceCredit")) return "space";
  return lateRequests.size > 0 ? "node" : "mount";
}
