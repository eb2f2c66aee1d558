/**
 * A volume is a namespace that the CSI controller has created. Its original name says so, and never changes. A volume's limit on bytes
 * counts its live data: its snapshots count towards the tenant's quota only.
 *
 * Nothing else is stored for that. So the volumes of 0.4.0 need no conversion, and a node of 0.4.0 enforces the same limit, with snapshots.
 */

/** csi/controller/storage/names.ts explains the parts. */
export const VOLUME_ORIGINAL_NAME = /^(?<volume>.+)\.csi-(?<request>[0-9a-f]{8})-[0-9a-f]{6}$/;

/** `ns`: a namespace's original name. */
export function isVolume(ns: string): boolean {
  return VOLUME_ORIGINAL_NAME.test(ns);
}
