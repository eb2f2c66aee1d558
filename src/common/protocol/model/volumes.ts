/** A volume is a namespace that the CSI controller has created. */

/** csi/controller/storage/names.ts explains the parts. */
export const VOLUME_ORIGINAL_NAME = /^(?<volume>.+)\.csi-(?<request>[0-9a-f]{8})-[0-9a-f]{6}$/;

/** What a namespace's limit on bytes counts. With "live", data that only its snapshots keep counts towards the tenant's quota alone. */
export const QUOTA_SCOPES = ["all", "live"] as const;
export type QuotaScope = (typeof QUOTA_SCOPES)[number];

/** A quota that a release before 0.6.0 has stored has no scope. It follows from `ns`, the namespace's original name. */
export function impliedScope(ns: string): QuotaScope {
  return VOLUME_ORIGINAL_NAME.test(ns) ? "live" : "all";
}
