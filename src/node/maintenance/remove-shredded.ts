/** Deletes the undecryptable data of shredded tenants, in the background after the node starts. */
import { existsSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import type { Logger } from "#common/log.ts";
import type { ChunkStores } from "#node/chunks/chunk-store.ts";
import type { DataDirectory } from "#node/datadir/data-directory.ts";

/** Deletes these tenants' data, chunks first. The next start resumes an interrupted run. Never rejects. */
export async function removeShredded(
  directory: DataDirectory,
  chunks: ChunkStores,
  tenants: ReadonlySet<string>,
  stop: AbortSignal,
  logger: Logger,
): Promise<void> {
  for (const tenant of tenants) {
    const path = join(directory.tenants, tenant);
    if (!existsSync(path)) continue;
    try {
      await chunks.remove(tenant, stop);
      for (const part of [directory.aside(tenant), path]) {
        if (stop.aborted) return;
        await rm(part, { recursive: true, force: true });
      }
      logger.info({ tenant }, "data of a shredded tenant deleted");
    } catch (error) {
      logger.error({ tenant, err: error }, "deleting the data of a shredded tenant failed; retrying at the next start");
    }
  }
}
