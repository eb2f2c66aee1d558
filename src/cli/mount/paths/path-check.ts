/**
 * Finds the paths that hang; both ends are in this file. A child process makes the calls, because a thread that waits for a frozen
 * filesystem cannot be killed, and would keep its process from exiting.
 */
import { writeSync } from "node:fs";
import { statfs } from "node:fs/promises";
import { withTimeout } from "#common/async/timeout.ts";
import { sameProgram } from "#common/process/lifecycle/own-command.ts";
import { untilWritable } from "#common/process/system/until-writable.ts";
import type { UsedPath } from "./used-paths.ts";

/** A running mount gives up on its cache disk after the same time. */
export const HUNG_AFTER_MS = 5_000;

type CheckedPath = Pick<UsedPath, "path" | "changes">;

/** Returns none if the check cannot run, for lack of memory or pids: the caller then uses the paths unchecked. */
export async function findHung<P extends CheckedPath>(paths: readonly P[]): Promise<P[]> {
  try {
    const { command, argv0 } = sameProgram();
    const child = Bun.spawn([...command, "mount-path-check"], {
      argv0,
      cwd: "/",
      // With a thread for each path, one that hangs delays no other.
      env: { UV_THREADPOOL_SIZE: String(paths.length + 1) },
      stdio: [Buffer.from(JSON.stringify(paths)), "pipe", "ignore"],
    });
    child.unref();
    const reader = child.stdout.getReader();
    const { value } = await reader.read();
    child.kill("SIGKILL");
    void reader.cancel();
    return paths.filter((_, index) => value?.[index] === 1);
  } catch {
    return [];
  }
}

/** The body of `kiseki mount-path-check`. It prints one byte for each path, which is 1 if the path hangs. */
export async function runPathCheck(): Promise<void> {
  const paths: CheckedPath[] = await Bun.stdin.json();
  const check = async ({ path, changes }: CheckedPath): Promise<number> => {
    // Unlike stat(2), statfs(2) is never served from a cache.
    await (changes === null ? statfs(path).catch(() => undefined) : untilWritable(changes));
    return 0;
  };
  writeSync(1, Uint8Array.from(await Promise.all(paths.map((path) => withTimeout(check(path), HUNG_AFTER_MS, () => 1)))));
}
