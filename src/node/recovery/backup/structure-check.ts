/** Checks the B-trees of a shard's copy, and that its indexes match their tables. That finds bad pages that have no sum. */
import { constants, Database } from "bun:sqlite";
import { statSync } from "node:fs";
import { pathToFileURL } from "node:url";
import { NodeError } from "#common/protocol/errors.ts";
import { MIB } from "#common/protocol/limits.ts";
import { workerUrl } from "#common/worker-url.ts";
import { isCorruption, toNodeError } from "#node/metadata/tables/errors.ts";

/** Checking a file of this size blocks for a few milliseconds, which is less than a Worker needs to start. */
const BLOCKING_MAX_BYTES = 1 * MIB;

/** Returns the first problem, or null. It blocks. @throws NodeError */
export function structureProblem(path: string): string | null {
  try {
    // The caller has compared each page with its sum. Doing that again would add two thirds to the time.
    using db = new Database(`${pathToFileURL(path).href}?immutable=1`, constants.SQLITE_OPEN_URI | constants.SQLITE_OPEN_READONLY);
    using check = db.prepare<{ integrity_check: string }, []>("PRAGMA integrity_check(1)");
    const found = check.get()?.integrity_check ?? "ok";
    return found === "ok" ? null : found.replaceAll("\n", " ");
  } catch (error) {
    const failure = toNodeError(error);
    if (!isCorruption(failure)) throw failure;
    return failure.message;
  }
}

async function askWorker(path: string): Promise<string | null> {
  const worker = new Worker(workerUrl("node/recovery/backup/structure-worker.ts"));
  try {
    return await new Promise<string | null>((resolve, reject) => {
      worker.addEventListener("message", ({ data }) => resolve(data));
      worker.addEventListener("error", ({ message }) => reject(new NodeError("io", `${path} cannot be checked: ${message}`)));
      worker.postMessage(path);
    });
  } finally {
    worker.terminate();
  }
}

/** The copy must be closed, and have no WAL. @returns the error of a corrupt database, or null @throws NodeError */
export async function corruptionOfStructure(path: string): Promise<NodeError | null> {
  const problem = statSync(path).size <= BLOCKING_MAX_BYTES ? structureProblem(path) : await askWorker(path);
  return problem === null ? null : new NodeError("damaged", problem, { cause: new Error(path) });
}
