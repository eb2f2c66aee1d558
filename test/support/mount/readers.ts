/** Observes a snapshot mount's reader threads, and gives them work. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../deadline.ts";
import { tempDirectory } from "../resources.ts";
import { runOk } from "../run.ts";
import type { TestMount } from "./test-mount.ts";

const APPLICATION_THREADS = "16";
const EPOCHS_TIMEOUT_MS = 280_000;

/** The bytes that each reader thread has written to the kernel or forwarded, by thread id. */
export function readersOf({ pid }: Pick<TestMount, "pid">): Map<number, number> {
  const readers = new Map<number, number>();
  for (const thread of readdirSync(`/proc/${pid}/task`)) {
    const text = (name: string): string => readFileSync(`/proc/${pid}/task/${thread}/${name}`, "utf8");
    try {
      if (text("comm") === "reader\n") readers.set(Number(thread), Number(/wchar: (\d+)/.exec(text("io"))?.[1]));
    } catch {
      // The thread has exited since the listing.
    }
  }
  return readers;
}

export const bytesByReaders = (mount: Pick<TestMount, "pid">): number =>
  [...readersOf(mount).values()].reduce((sum, bytes) => sum + bytes, 0);

/** Waits until a reader thread has replied with a further 100 KB. */
export async function untilReadersServe(mount: TestMount): Promise<void> {
  const before = readersOf(mount);
  await until(() => [...readersOf(mount)].some(([id, bytes]) => bytes > (before.get(id) ?? 0) + 100_000), "replies of reader threads");
}

/** Compares the files of two directories with many threads: once, and then until the file `stop` exists. */
export function epochs(original: string, copy: string, stop = "/", ...options: string[]): Promise<string> {
  const words = [join(import.meta.dir, "epochs.py"), original, copy, APPLICATION_THREADS, stop, ...options];
  return runOk("python3", words, { timeoutMs: EPOCHS_TIMEOUT_MS });
}

export async function duringEpochs(original: string, copy: string, work: () => Promise<unknown>, ...options: string[]): Promise<void> {
  const stop = join(tempDirectory("stop-"), "stop");
  await Promise.all([epochs(original, copy, stop, ...options), work().finally(() => Bun.write(stop, ""))]);
}
