/**
 * Removes the remains of deleted and overwritten records from a backup's copy of a database. SQLite leaves them in unused parts of its
 * pages, where a replaced key would still decrypt them. Overwriting them in the live database would cost every deletion further writes.
 */
import { removeDatabase, renameDatabase } from "#common/sqlite/database-files.ts";
import { workerUrl } from "#common/worker-url.ts";
import { rewrittenPath } from "./rewrite.ts";

/** The copy must be closed, and have no WAL. @returns null, or the reason why it stays as it is @throws the reason of `stop` */
export async function vacuumCopy(path: string, stop: AbortSignal): Promise<string | null> {
  stop.throwIfAborted();
  const removeRewritten = (): void => removeDatabase(rewrittenPath(path));
  removeRewritten();
  const worker = new Worker(workerUrl("node/metadata/shrink/vacuum-worker.ts"));
  try {
    const reason = await new Promise<string | null>((resolve) => {
      worker.addEventListener("message", ({ data }) => resolve(data));
      worker.addEventListener("error", ({ message }) => resolve(message));
      worker.postMessage(path);
    });
    stop.throwIfAborted();
    if (reason === null) renameDatabase(rewrittenPath(path), path);
    return reason;
  } finally {
    worker.terminate();
    removeRewritten();
  }
}
