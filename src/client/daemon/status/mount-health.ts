/** Derives a mount's problems and warnings from its statistics. */

import { describeExpiry } from "#client/assembly/credentials/expiry-messages.ts";
import { withoutPoolIds } from "#client/cache/kept/hide-ids.ts";
import type { MountReport } from "#client/control/mount-report.ts";
import type { MountActivity } from "#client/control/mount-view.ts";
import type { CacheStats } from "#client/control/stats.ts";
import { describeLosses } from "#client/fs/journal/losses.ts";
import { VERSION } from "#common/version.ts";

const DAY_MS = 86_400_000;
/** Matches WARNING_DAYS in assembly/keys/certificate-expiry.ts. */
const EXPIRY_WARNING_DAYS = 30;

export interface MountHealth {
  /** Failures that need an administrator. */
  readonly problems: string[];
  /** The mount works despite these. */
  readonly warnings: string[];
}

export function healthOf(cache: CacheStats, activity: MountActivity, nowMs = Date.now()): MountHealth {
  const { node, l2 } = cache;
  const problems: string[] = [];
  const warnings = activity.fallbacks.map(({ message }) => message);
  if (!node.connected)
    problems.push(`no storage node since ${node.lostSince ?? "the start"}${node.refusal === null ? "" : `: ${node.refusal}`}`);
  if (activity.workers === 0) problems.push("no chunk worker runs, so transfers of content fail");
  if (node.lies > 0) problems.push(`the storage node sent ${node.lies} invalid responses: see the log`);
  // Every user of the mount can read its report.
  if (l2 !== null && l2.outOfUse !== null) problems.push(`the disk cache is out of use: ${withoutPoolIds(l2.outOfUse)}`);
  if (node.connected && activity.stall !== null)
    problems.push(`the storage node does not accept acknowledged changes (${activity.stall}); the mount keeps them and retries`);
  const loss = describeLosses(activity.losses);
  if (loss !== null) (activity.losses.isUnreported ? problems : warnings).push(loss);
  const leftDays = (Date.parse(node.credentialsExpire) - nowMs) / DAY_MS;
  const { credentialsState: state, renewalFailure, unusedAccess } = node;
  if (renewalFailure !== null) warnings.push(renewalFailure);
  if (unusedAccess !== undefined) warnings.push(unusedAccess);
  if (state !== "valid") {
    const isWorking = state === "expiring" || state === "flushing";
    (isWorking ? warnings : problems).push(describeExpiry(state, node.isGrant === true, node.credentialsExpire));
  } else if (node.isGrant !== true && leftDays <= EXPIRY_WARNING_DAYS)
    warnings.push(`the credentials expire in ${Math.ceil(leftDays)} days: kiseki tenant renew`);
  if (activity.version !== VERSION)
    warnings.push(`the mount runs version ${activity.version}, this is ${VERSION}: see kiseki mount --replace`);
  const nodeVersion = activity.node.version;
  if (nodeVersion !== null && nodeVersion !== activity.version)
    warnings.push(`the node runs version ${nodeVersion}, the mount ${activity.version}`);
  return { problems, warnings };
}

export function hasUnflushed({ exclusive }: Pick<CacheStats, "exclusive">, { dirty }: Pick<MountActivity, "dirty">): boolean {
  return dirty.files > 0 || (exclusive?.unsent ?? 0) > 0;
}

/** See MountReport. */
export function lockoutOf(stats: Pick<CacheStats, "node" | "exclusive">, activity: Pick<MountActivity, "dirty">): MountReport["lockout"] {
  if (!/revoked|expired/.test(stats.node.refusal ?? "")) return null;
  return hasUnflushed(stats, activity) ? "unflushed" : "flushed";
}
