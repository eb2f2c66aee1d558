/** Runs the applications of workload.c, and other programs. Each function returns seconds. */
import { totalmem } from "node:os";
import { join } from "node:path";
import { maxOf } from "#common/arrays.ts";
import { runOk } from "#test/support/harness.ts";

/** Only ends a run that hangs. Creating ten million files takes most of an hour. */
export const STEP_TIMEOUT_MS = 4 * 3_600_000;

/** The id of the user nobody, and the words that run a command as that user. */
export const USER_ID = 65_534;
export const AS_USER = ["setpriv", `--reuid=${USER_ID}`, `--regid=${USER_ID}`, "--clear-groups"];

export interface Dataset {
  readonly path: string;
  readonly seed: number;
  readonly files: number;
  readonly fileBytes: number;
  readonly filesPerDirectory: number;
}

export interface LargeFile {
  readonly path: string;
  readonly seed: number;
  readonly bytes: number;
}

/** A file of records, or a directory of files, that several ranks use at once. */
export interface Shared {
  /** The path on each rank's mount. */
  readonly paths: readonly string[];
  readonly seed: number;
  readonly itemBytes: number;
  readonly itemsPerRank: number;
}

export type SharedOperation = `shared-${"file-write" | "file-read" | "create" | "stat" | "read" | "unlink"}`;

const PROGRAM = join(import.meta.dir, "../../../dist/bench-workload");
let compiled: Promise<string> | null = null;

async function workload(...words: (string | number)[]): Promise<number> {
  compiled ??= runOk("gcc", ["-O3", "-march=native", "-o", PROGRAM, join(import.meta.dir, "workload.c")]);
  await compiled;
  return Number(await runOk(PROGRAM, words.map(String), { timeoutMs: STEP_TIMEOUT_MS }));
}

/** "unlink" removes the names that "rename" gave. */
export function onDataset(
  operation: "create" | "read" | "epoch" | "stat" | "list" | "rename" | "unlink",
  { path, seed, files, fileBytes, filesPerDirectory }: Dataset,
  processes = 1,
): Promise<number> {
  return workload(operation, path, seed, fileBytes, files, filesPerDirectory, processes);
}

/** Reads one of `parts` consecutive parts of an epoch, which counts from 0. */
export function epochPart(dataset: Dataset, processes: number, part: number, parts: number): Promise<number> {
  const { path, seed, files, fileBytes, filesPerDirectory } = dataset;
  return workload("epoch", path, seed, fileBytes, files, filesPerDirectory, processes, part, parts);
}

export function onFile(
  operation: "write" | "stream" | "direct" | "mmap" | "random-read" | "random-write" | "append" | "synced-append",
  { path, seed, bytes }: LargeFile,
  calls = 0,
): Promise<number> {
  return workload(operation, path, seed, bytes, calls);
}

/** The seconds of the slowest rank. */
export async function onShared(operation: SharedOperation, { paths, seed, itemBytes, itemsPerRank }: Shared): Promise<number> {
  return maxOf(await Promise.all(paths.map((path, rank) => workload(operation, path, seed, itemBytes, itemsPerRank, rank, paths.length))));
}

/** A hypervisor may have taken back free memory, and its first use would be timed as the filesystem's. */
export function touchMemory(bytes: number): Promise<number> {
  return workload("touch", "-", 0, Math.floor(Math.min(bytes, totalmem() / 4)));
}

/** Drops the files below a local directory from the page cache. Unlike emptyPageCache(), it leaves the binaries there. */
export function uncache(directory: string): Promise<number> {
  return workload("uncache", directory, 0, 0);
}

export async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now();
  await work();
  return (performance.now() - startMs) / 1_000;
}

/** Runs a script of bash, in which `words` are $1 and so on. */
export function shell(script: string, ...words: string[]): Promise<number> {
  return secondsOf(() => runOk("bash", ["-euo", "pipefail", "-c", script, "bench", ...words], { timeoutMs: STEP_TIMEOUT_MS }));
}
