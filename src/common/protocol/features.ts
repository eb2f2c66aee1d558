/**
 * Feature flags: the optional parts of the protocol. Both sides name theirs in hello, and a connection uses those that both have. A new request, a new
 * field or a new error code needs a flag; the bytes of a released message never change. Released flag names and operation codes are never reused.
 */
import type { OpName } from "./messages.ts";

export interface FeatureSpec {
  /** Requests that are sent only to a peer with this flag. */
  readonly ops: readonly OpName[];
  /** The first release that has the feature. */
  readonly since: string;
  /** Completes "the node does not support ...". */
  readonly description: string;
}

export type FeatureTable = Readonly<Record<string, FeatureSpec>>;

export const FEATURES: FeatureTable = {
  migrate: { ops: ["migrate"], since: "0.2.0", description: "migrating format 1 data" },
  "write-queue": { ops: ["queueJoin", "queueLeave"], since: "0.3.0", description: "queueing the writers of a file" },
  "flush-turns": { ops: ["queueFetch", "queueKeep"], since: "0.5.0", description: "one turn for a whole flush" },
  "open-files": { ops: ["fileHold", "fileRelease", "fileDeclare"], since: "0.3.0", description: "keeping deleted files that are open" },
  "namespace-quota": { ops: ["namespaceLimit", "namespaceCredit"], since: "0.3.0", description: "quotas of namespaces" },
  snapshots: { ops: ["snapshotCreate", "snapshotList", "snapshotDelete"], since: "0.3.0", description: "snapshots" },
  "snapshot-usage": { ops: ["snapshotUsage"], since: "0.4.0", description: "counting the bytes of snapshots" },
  "snapshot-holds": { ops: ["snapshotHold", "snapshotExpire", "snapshotUse"], since: "0.4.0", description: "holds on snapshots" },
  "held-namespaces": { ops: ["snapshotHeld"], since: "0.5.0", description: "listing the namespaces with held snapshots" },
  "live-bytes": { ops: [], since: "0.5.0", description: "counting live data without snapshots" },
  "quota-scopes": { ops: [], since: "0.6.0", description: "storing whether a quota counts snapshots" },
  "policy-unset": { ops: [], since: "0.2.0", description: "distinguishing defaults from limits in the cache policy" },
  "cache-encryption": { ops: [], since: "0.6.0", description: "requiring encryption in the cache policy" },
  "kept-pools": { ops: [], since: "0.9.0", description: "forbidding kept pools in the cache policy" },
  "page-sums": { ops: [], since: "0.9.0", description: "sending the checksums of a database with its copy" },
  homes: { ops: [], since: "0.9.0", description: "a home for each tenant" },
  "many-locks": { ops: [], since: "0.3.0", description: "more than 16,384 locks of a mount" },
  "lock-drain": { ops: [], since: "0.7.0", description: "waiting for the locks of closed files" },
  "namespace-keys": { ops: [], since: "0.3.0", description: "a data key for each namespace" },
  grants: { ops: ["grantRecord", "grantList", "certificateRevoke"], since: "0.3.0", description: "grants" },
  "chunk-verify": { ops: ["chunkVerify"], since: "0.4.0", description: "verifying a stored chunk" },
  "chunk-references": { ops: ["chunkReferences"], since: "0.6.0", description: "counting the references of chunks" },
  relocations: { ops: ["spareBorrow", "spareRecall"], since: "0.7.0", description: "lending spare space to background work" },
  "stream-hints": { ops: [], since: "0.6.0", description: "telling streams from random reads" },
  "transfer-progress": { ops: ["transferProgress"], since: "0.9.0", description: "telling that a queue of transfers advances" },
  "chunk-servers": { ops: ["chunkServers"], since: "0.4.0", description: "listing its chunk servers" },
  "chunk-fabrics": { ops: [], since: "0.4.0", description: "fabrics on chunk-only connections" },
  "chunk-peers": {
    ops: ["chunkLookup", "allowanceRenew", "allowanceRecall"],
    since: "0.4.0",
    description: "checking grants and quotas for other nodes",
  },
  "receipt-batches": { ops: ["chunkReceipts"], since: "0.4.0", description: "taking many receipts in one request" },
  "grant-pages": { ops: ["grantPage"], since: "0.4.0", description: "listing grants in large pages" },
  issuers: { ops: ["grantIssue"], since: "0.4.0", description: "issuer credentials" },
  cutoffs: { ops: [], since: "0.7.0", description: "revoking certificates that it has not recorded" },
  "key-offers": { ops: ["keyOffer", "replicaOffer"], since: "0.8.0", description: "storing a key before it takes effect" },
  renewal: { ops: ["nodeTime", "sessionRenew"], since: "0.4.0", description: "renewing the grant of a running mount" },
  ranges: {
    ops: ["rangeLease", "rangeFlush", "rangeClaim", "rangeRelease", "rangeRecall"],
    since: "0.5.0",
    description: "POSIX order between mounts",
  },
  glimpses: { ops: ["rangeGlimpse"], since: "0.6.0", description: "the size of a shared file without a flush" },
  "rewrite-advice": { ops: [], since: "0.7.0", description: "telling when a rewrite of its databases pays" },
  "lease-counts": { ops: [], since: "0.7.0", description: "counting the leases of a tenant" },
  "recovery-progress": { ops: [], since: "0.8.0", description: "counting the mounts that are back after a failover" },
  reclaims: { ops: [], since: "0.8.0", description: "telling a reclaim of leases from a change" },
  "client-loads": { ops: ["trafficGather", "trafficReport", "clientPage"], since: "0.8.0", description: "listing the load of its clients" },
  "wait-causes": { ops: ["waitCauses"], since: "0.8.0", description: "telling whom a call waits for" },
  "list-filters": { ops: [], since: "0.7.0", description: "listing selected entries and snapshots" },
  "stop-notice": { ops: ["stopping"], since: "0.5.0", description: "syncing before the node stops" },
  "lock-handover": { ops: ["lockInherit"], since: "0.2.0", description: "handing over locks in a live upgrade" },
};
