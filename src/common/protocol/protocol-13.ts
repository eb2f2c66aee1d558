/**
 * Everything that only protocol 13, of release 0.10.0, needs. The next release deletes this file and its callers' uses of it.
 * The texts that protocol-13.test.ts pins are then free.
 */
import { NodeError, type NodeErrorCode } from "./errors.ts";
import { OLDEST_RELEASE } from "./limits.ts";
import type { ListedGrant, OpName, RequestOf } from "./messages.ts";

/** A peer of 0.10.0 looks for these flags in hello and in etcd, and silently does without a feature whose flag is missing. */
const FLAGS = (
  "migrate write-queue flush-turns open-files namespace-quota snapshots snapshot-usage snapshot-holds held-namespaces live-bytes " +
  "quota-scopes policy-unset cache-encryption kept-pools page-sums homes many-locks lock-drain namespace-keys grants " +
  "chunk-verify chunk-references relocations stream-hints transfer-progress chunk-servers chunk-fabrics chunk-peers " +
  "receipt-batches grant-pages issuers cutoffs key-offers renewal glimpses rewrite-advice lease-counts recovery-progress " +
  "reclaims client-loads wait-causes list-filters stop-notice lock-handover"
).split(" ");

export function flagsOf13(usesRanges: boolean): string[] {
  return usesRanges ? [...FLAGS, "ranges"] : FLAGS;
}

export function usesRangesIn13({ offer }: RequestOf<"hello">): boolean {
  return offer?.features.includes("ranges") === true;
}

/** Releases from 0.2.0 on all speak protocol 13, and 0.9.0 has all of its flags, so only the release tells them apart. */
export function isOlderReleaseOf13(protocol: number, release: string): boolean {
  return protocol === 13 && !Bun.semver.satisfies(release, `>=${OLDEST_RELEASE}`);
}

/** A node of protocol 13 takes an update of access times as an ordinary delta, and recalls the inodes. It tracks no changed bytes. */
function commitOf13({ delta: { isAccess: _, changed: __, ...delta }, ...request }: RequestOf<"commit">): RequestOf<"commit"> {
  return { ...request, delta };
}

/** The request without the fields that protocol 13 lacks, or null if it needs no change. */
export function requestOf13(op: OpName, request: RequestOf<OpName>): RequestOf<OpName> | null {
  if (op === "commit") return commitOf13(request as RequestOf<"commit">);
  if (op !== "snapshotCreate" && op !== "credit" && op !== "namespaceCredit") return null;
  const { isRotation: _, mayOverdraw: __, ...older } = request as RequestOf<"snapshotCreate"> & RequestOf<"credit">;
  return older;
}

export function grantOf13({ allowsSnapshots: _, ...grant }: ListedGrant): ListedGrant {
  return grant;
}

/** An error of protocol 13 has its reason and its subject only in its text. */
export function errorOf13(code: NodeErrorCode, message: string): NodeError {
  const known = (reason: NodeError["reason"], subject = ""): NodeError => new NodeError(code, message, { reason, subject });
  if (code === "moved") return known(null, message);
  if (code === "lock_lost") return known(null, /^inode (\d+):/.exec(message)?.[1]);
  if (code === "not_authorized" && /^the grant (has expired|was revoked)/.test(message)) return known("grant_ended");
  if (code === "bad_request" && message.startsWith("this node speaks protocol 12, "))
    return new NodeError(code, `it runs kiseki 0.1.0, and this client needs ${OLDEST_RELEASE} or later: upgrade the node`, {
      reason: "release",
    });
  const chunk = code === "exists" || code === "not_authorized" ? /^chunk ([0-9a-f]{64}) /.exec(message) : null;
  if (chunk !== null) return known("chunk_refused", chunk[1]);
  const unmigrated = code === "bad_request" ? /^tenant (\S+) has data format 1 /.exec(message) : null;
  return unmigrated === null ? known(null) : known("unmigrated", unmigrated[1]);
}
