/**
 * trash_days is an option of each mount. A namespace's root records the largest value, so that the commands that delete without a mount
 * keep files as long.
 */
import { ROOT_INO } from "#common/protocol/limits.ts";
import { POLICY_RANGES } from "#common/protocol/model/policy.ts";
import { loadXattrs, setXattr } from "../inodes/attributes.ts";
import type { NamespaceCache } from "../inodes/namespace.ts";

/**
 * The extended attribute with the retention in days, as a decimal. It is not listed, so that no copy of the root takes it along or removes
 * it. Root can change it by its name.
 */
export const RETENTION_XATTR = "trusted.kiseki.trash_days";

/** The recorded retention in days, or 0 if there is none. @throws FsError */
export async function recordedRetention(namespace: NamespaceCache): Promise<number> {
  const { found } = await loadXattrs(namespace, await namespace.get(ROOT_INO));
  const days = Number.parseInt(new TextDecoder().decode(found.get(RETENTION_XATTR)), 10);
  return days > 0 ? Math.min(days, POLICY_RANGES.trash_days.max) : 0;
}

/** @throws FsError */
export async function recordRetention(namespace: NamespaceCache, days: number): Promise<void> {
  if (days <= (await recordedRetention(namespace))) return;
  await setXattr(namespace, await namespace.get(ROOT_INO), RETENTION_XATTR, Buffer.from(String(days)), 0);
  await namespace.shard.sync();
}
