/** No command changes a stored key, and only a shred deletes one. So a tenant's keys must begin with those of its last backup. */
import type { StoredKey } from "#common/protocol/messages/keys.ts";

/** The wrapped data key comes first. The rest may be the same in two keys, as after a repeated `tenant replace-key`. */
const DATA_KEY_BYTES = 48;
/** Two wrapped keys never have this many equal bytes in one place, unless one is a corrupt copy of the other. */
const BLOCK_BYTES = 8;

function resembles(a: Uint8Array, b: Uint8Array): boolean {
  for (let at = 0; at < DATA_KEY_BYTES; at += BLOCK_BYTES)
    if (Buffer.compare(a.subarray(at, at + BLOCK_BYTES), b.subarray(at, at + BLOCK_BYTES)) === 0) return true;
  return false;
}

/** A wrapped key is random, so a block of zeros or a missing block shows a corrupt one. */
function isErased({ wrapped }: StoredKey): boolean {
  for (let at = 0; at < DATA_KEY_BYTES; at += BLOCK_BYTES)
    if (wrapped.subarray(at, at + BLOCK_BYTES).every((byte) => byte === 0)) return true;
  return false;
}

/**
 * Describes the first key of `before` that `now` lacks, or returns null. Both lists are sorted by epoch.
 * @param mayHaveGoneBack the newest keys may have been given up, and others have taken their epochs: an earlier backup was restored, or a
 * cluster has withdrawn a key that no quorum had stored. That includes the first key, if the restored backup is older than the tenant's
 * first mount
 */
export function changedKey(before: readonly StoredKey[], now: readonly StoredKey[], mayHaveGoneBack: boolean): string | null {
  const isUnchanged = (key: StoredKey): boolean =>
    now.some(({ epoch, wrapped }) => epoch === key.epoch && Buffer.compare(wrapped, key.wrapped) === 0);
  const first = before.findIndex((key) => !isUnchanged(key));
  const lost = before[first];
  if (lost === undefined) return null;
  const hasRemains = before.slice(first).some((key) => now.slice(first).some(({ wrapped }) => resembles(wrapped, key.wrapped)));
  if (mayHaveGoneBack && now.length > 0 && !hasRemains && !now.slice(first).some(isErased)) return null;
  return `the key of epoch ${lost.epoch} ${now.some(({ epoch }) => epoch === lost.epoch) ? "has changed" : "is missing"}`;
}
