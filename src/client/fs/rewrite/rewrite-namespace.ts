/**
 * Re-encrypts a namespace under the newest data key (kiseki tenant rotate --rewrite), concurrently with mounts.
 *
 * A pass scans every record once: first the inodes (rewrite-inode.ts, with chunk-mover.ts for their chunks), then the directory entries
 * (rewrite-names.ts). pace.ts limits the rate. It keeps no state: records of the newest epoch are skipped, so a new run resumes an
 * interrupted one.
 */
import type { FileId } from "#client/crypto/file-id.ts";
import { IntegrityError } from "#client/crypto/integrity-error.ts";
import { carriedFileId } from "#client/crypto/record-seal.ts";
import { inodeOfKey, isAttrKey, KEY_KIND_DENTRY, KEY_KIND_INODE, KEY_KIND_ORPHAN } from "#common/protocol/model/record-keys.ts";
import { needsRewrite, rewriteInode } from "./rewrite-inode.ts";
import { NameRewriter } from "./rewrite-names.ts";
import { type KeyedRecord, pages, type RewriteTools } from "./rewrite-tools.ts";

/** Inodes rewritten concurrently: enough to hide latency, while leaving most of the node's disk to other clients. */
const INODES_AT_ONCE = 4;

/** Calls `onInode` for each inode scanned. @throws NodeError ("not_found": the namespace is gone), TransportError, FsError */
export async function rewriteNamespace(tools: RewriteTools, onInode: () => void): Promise<void> {
  await rewriteInodes(tools, onInode);
  const names = new NameRewriter(tools);
  for await (const page of pages(tools, Uint8Array.of(KEY_KIND_DENTRY), Uint8Array.of(KEY_KIND_ORPHAN))) await names.rewrite(page);
}

async function rewriteInodes(tools: RewriteTools, onInode: () => void): Promise<void> {
  const running = new Set<Promise<void>>();
  const failures: unknown[] = [];
  const begin = async (number: number): Promise<void> => {
    while (running.size >= INODES_AT_ONCE) await Promise.race(running);
    const work = rewriteInode(tools, number)
      .catch((error: unknown) => void failures.push(error))
      .finally(() => running.delete(work));
    running.add(work);
  };
  let current = 0;
  let fileId: FileId | null = null;
  let isOld = false;
  try {
    for await (const page of pages(tools, Uint8Array.of(KEY_KIND_INODE), Uint8Array.of(KEY_KIND_DENTRY))) {
      for (const item of page) {
        const number = inodeOfKey(item.key);
        if (number !== current) {
          if (isOld) await begin(current);
          if (failures.length > 0) throw failures[0];
          current = number;
          fileId = null;
          isOld = false;
          onInode();
        }
        if (isAttrKey(item.key)) fileId = fileIdOf(item);
        isOld ||= needsRewrite(tools, item, fileId);
      }
    }
    if (isOld) await begin(current);
  } finally {
    await Promise.all(running);
  }
  if (failures.length > 0) throw failures[0];
}

/** The file id in an attribute record, or null if that can't be read. */
function fileIdOf({ record }: KeyedRecord): FileId | null {
  try {
    return carriedFileId(record.value);
  } catch (error) {
    if (error instanceof IntegrityError) return null;
    throw error;
  }
}
