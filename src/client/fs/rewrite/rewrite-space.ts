/** Under a snapshot the old data stays, so a rewrite that cannot finish would only leave the namespace's users without space. */
import type { FileId } from "#client/crypto/file-id.ts";
import { carriedFileId, openRecord } from "#client/crypto/record-seal.ts";
import { isAttrKey, isRegionKey, KEY_KIND_INODE, KEY_KIND_ORPHAN } from "#common/protocol/model/record-keys.ts";
import { decodeRegion } from "../records/composition.ts";
import { isCorruption } from "./rewrite-inode.ts";
import { isOldRecord, pages, type RewriteTools } from "./rewrite-tools.ts";

/** Whether a second copy of the records and chunks of earlier epochs takes at most `freeBytes`. @throws NodeError, TransportError */
export async function fitsQuota(tools: RewriteTools, freeBytes: number): Promise<boolean> {
  if (freeBytes === Number.POSITIVE_INFINITY) return true;
  const { keys } = tools;
  const counted = new Set<string>();
  let bytes = 0;
  let fileId: FileId | null = null;
  for await (const page of pages(tools, Uint8Array.of(KEY_KIND_INODE), Uint8Array.of(KEY_KIND_ORPHAN))) {
    for (const { key, record } of page) {
      try {
        if (isAttrKey(key)) fileId = carriedFileId(record.value);
        if (isOldRecord(keys, record)) bytes += record.value.length;
        if (!isRegionKey(key) || fileId === null) continue;
        for (const { source } of decodeRegion(openRecord(keys, key, record.link, fileId, record.value), keys.namespace).map.extents) {
          if (source.kind !== "chunk" || source.ref.epoch >= keys.sealing.epoch || counted.has(source.key)) continue;
          counted.add(source.key);
          bytes += source.ref.bytes;
        }
      } catch (error) {
        // The rewrite leaves a corrupt record as it is.
        if (!isCorruption(error)) throw error;
      }
    }
    if (bytes > Math.max(0, freeBytes)) return false;
  }
  return true;
}
