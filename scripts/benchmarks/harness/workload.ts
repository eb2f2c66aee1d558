/** Runs the applications of workload.c, and other programs. Each function returns seconds, unless it says otherwise. */
import { totalmem } from "node:os";
import { join } from "node:path";
import { maxOf } from "#common/arrays.ts";
import { runOk } from "#test/support/harness.ts";
import { AS_USER, type Caller, readable } from "./user.ts";

/** Only ends a run that hangs. Creating ten million files takes most of an hour. */
export const STEP_TIMEOUT_MS = 4 * 3_600_000;

export interface Dataset extends Caller {
  readonly path: string;
  readonly seed: number;
  readonly files: number;
  readonly fileBytes: number;
  readonly filesPerDirectory: number;
}

export interface LargeFile extends Caller {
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

const ROOT: Caller = { asUser: false };
const PROGRAM = join(import.meta.dir, "../../../dist/bench-workload");
let compiled: Promise<string> | null = null;

/** Runs a command that must succeed, and returns its output. */
export function runAs({ asUser }: Caller, command: readonly string[]): Promise<string> {
  const [program = "", ...args] = asUser === true ? [...AS_USER, ...command] : command;
  return runOk(program, args, { timeoutMs: STEP_TIMEOUT_MS });
}

async function workload(caller: Caller, ...words: (string | number)[]): Promise<number> {
  compiled ??= runOk("gcc", ["-O3", "-march=native", "-o", PROGRAM, join(import.meta.dir, "workload.c")]);
  await compiled;
  return Number(await runAs(caller, [caller.asUser === true ? await readable(PROGRAM) : PROGRAM, ...words.map(String)]));
}

/** "unlink" removes the names that "rename" gave. */
export function onDataset(
  operation: "create" | "read" | "epoch" | "stat" | "list" | "rename" | "unlink",
  { path, seed, files, fileBytes, filesPerDirectory, asUser }: Dataset,
  processes = 1,
): Promise<number> {
  return workload({ asUser }, operation, path, seed, fileBytes, files, filesPerDirectory, processes);
}

/** Reads one of `parts` consecutive parts of an epoch, which counts from 0. */
export function epochPart(dataset: Dataset, processes: number, part: number, parts: number): Promise<number> {
  const { path, seed, files, fileBytes, filesPerDirectory, asUser } = dataset;
  return workload({ asUser }, "epoch", path, seed, fileBytes, files, filesPerDirectory, processes, part, parts);
}

export function onFile(
  operation: "write" | "stream" | "direct" | "mmap" | "random-read" | "random-write" | "append" | "synced-append",
  { path, seed, bytes, asUser }: LargeFile,
  calls = 0,
): Promise<number> {
  return workload({ asUser }, operation, path, seed, bytes, calls);
}

/** The seconds of the slowest rank. */
export async function onShared(operation: SharedOperation, { paths, seed, itemBytes, itemsPerRank }: Shared): Promise<number> {
  return maxOf(
    await Promise.all(paths.map((path, rank) => workload(ROOT, operation, path, seed, itemBytes, itemsPerRank, rank, paths.length))),
  );
}

/** A hypervisor may have taken back free memory, and its first use would be timed as the filesystem's. */
export function touchMemory(bytes: number): Promise<number> {
  return workload(ROOT, "touch", "-", 0, Math.floor(Math.min(bytes, totalmem() / 4)));
}

/** Drops the files below a local directory from the page cache. Unlike emptyPageCache(), it leaves the binaries there. */
export function uncache(directory: string): Promise<number> {
  return workload(ROOT, "uncache", directory, 0, 0);
}

export async function secondsOf(work: () => Promise<unknown>): Promise<number> {
  const startMs = performance.now();
  await work();
  return (performance.now() - startMs) / 1_000;
}

/** Runs a script of bash, in which `words` are $1 and so on. */
export function shellAs(caller: Caller, script: string, ...words: string[]): Promise<number> {
  return secondsOf(() => runAs(caller, ["bash", "-euo", "pipefail", "-c", script, "bench", ...words]));
}

/** Runs a script of bash as root. */
export function shell(script: string, ...words: string[]): Promise<number> {
  return shellAs(ROOT, script, ...words);
}
