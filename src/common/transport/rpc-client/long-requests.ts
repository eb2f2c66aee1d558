/**
 * Requests whose work on the node grows with the data. No total time suits them, so their timeout counts from the node's last response,
 * pings included. The node fails a step of that work which makes no progress, such as a request to its store.
 */
import type { OpName } from "#common/protocol/messages.ts";

export const LONG_REQUESTS: ReadonlySet<OpName> = new Set<OpName>([
  // These requests copy, search or delete whole databases.
  "replicaCopy",
  "namespaceDelete",
  "namespaceRetire",
  "namespaceRevive",
  // These requests flush every mount, or commit once for each snapshot.
  "snapshotCreate",
  "snapshotExpire",
  // This request deletes the metadata backup.
  "keyShred",
  // These requests list the chunk store; the last four if an earlier release has recorded no sizes.
  "gc",
  "migrate",
  "tenantLimit",
  "namespaceLimit",
  "namespaceUsage",
  "statfs",
]);
