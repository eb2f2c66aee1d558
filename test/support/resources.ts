/** Tracks the resources that a test file has started, so that `afterAll(cleanUp)` releases them all. */
import { mkdtempSync, rmSync } from "node:fs";
import { constants, tmpdir } from "node:os";
import { join } from "node:path";
import { limitClientMemory } from "./mount/client-memory.ts";
import { beginTeardown } from "./warnings/warnings.ts";

const REPO = join(import.meta.dir, "../..");

interface Resource {
  /** Must not throw, except to report a test failure. Must not wait for anything that hangs. */
  end(): void | Promise<void>;
  /** The same for a process that is about to exit. */
  endNow(): void;
}

const resources: Resource[] = [];

const BINARY = process.env.KISEKI_BIN ?? join(REPO, "dist/kiseki");
const limited = limitClientMemory(BINARY);
if (limited !== null) resources.push({ end: limited.end, endNow: limited.end });
/** The binary under test. */
export const KISEKI = limited?.path ?? BINARY;

export function onCleanUp(resource: Resource): void {
  resources.push(resource);
}

/** A new directory under the temporary directory, removed by cleanUp(). */
export function tempDirectory(purpose = ""): string {
  const path = mkdtempSync(join(tmpdir(), `kiseki-test-${purpose}`));
  const remove = () => rmSync(path, { recursive: true, force: true });
  onCleanUp({ end: remove, endNow: remove });
  return path;
}

/** Ends all resources, newest first. */
export async function cleanUp(): Promise<void> {
  beginTeardown();
  for (let resource = resources.pop(); resource !== undefined; resource = resources.pop()) await resource.end();
}

// The runner stops a file with SIGTERM, and Ctrl-C sends it SIGINT. Their default action would skip the exit handler.
for (const signal of ["SIGTERM", "SIGINT"] as const) process.on(signal, () => process.exit(128 + constants.signals[signal]));

// When a test process ends without afterAll (a timeout of the runner, an exception outside of tests).
process.on("exit", () => {
  for (let resource = resources.pop(); resource !== undefined; resource = resources.pop()) {
    try {
      resource.endNow();
    } catch {
      // the other resources must still be ended
    }
  }
});
