/** The filesystem's part of a cache wipe. */
import type { WipeReason } from "#client/cache/lifecycle/lifecycle.ts";
import type { Filesystem } from "#client/fs/filesystem.ts";
import { REVOKED } from "#client/fs/shard/guarded-calls.ts";
import type { FileWriter } from "#client/fs/write/file-writer.ts";
import type { Logger } from "#common/log.ts";

/** Resolves when the kernel's caches are invalidated too. */
export async function wipeFilesystem(reason: WipeReason, filesystem: Filesystem, writer: FileWriter, log: Logger): Promise<void> {
  if (reason === "revoked") {
    filesystem.refuse(REVOKED);
    const files = writer.discardAll();
    if (files > 0) log.error({ files }, "unflushed writes to these files are lost");
  }
  await filesystem.wipe();
}
