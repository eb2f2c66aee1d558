/** Prints the progress, changes and failures of src/client/sync. */
import type { Name } from "#client/fs/posix/vfs.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import type { SyncChange, SyncFailure, SyncOptions, SyncProgress } from "#client/sync/run.ts";
import { textOf } from "#client/sync/tree.ts";
import { printable, printablePath } from "#common/process/printable.ts";
import { ProgressLine } from "./progress-line.ts";
import { humanBytes, humanCount, humanSeconds } from "./quantities.ts";
import { writeOutput } from "./stream-output.ts";

/** The rate and the time left follow this many of the latest reports: 10 seconds. */
const SAMPLES_MAX = 40;
/** For the bar and the time left, a file costs as much as this much content. */
const FILE_WEIGHT_BYTES = 64 * 1024;

export const TYPE_NAMES: Readonly<Record<number, string>> = {
  [FileType.REGULAR]: "file",
  [FileType.DIRECTORY]: "directory",
  [FileType.SYMLINK]: "symlink",
  [FileType.FIFO]: "fifo",
  [FileType.SOCKET]: "socket",
  [FileType.CHARACTER]: "character-device",
  [FileType.BLOCK]: "block-device",
};

export interface SyncReportOptions {
  /** Prefixes the progress lines, such as "sync". */
  readonly what: string;
  /** The two roots, for the paths in failures. */
  readonly source: string;
  readonly destination: string;
  readonly listsChanges: boolean;
  /** Each change and failure is an object on standard output, and there is no progress. */
  readonly json: boolean;
}

export class SyncReport implements Disposable {
  readonly hooks: Pick<SyncOptions, "onChange" | "onFailure" | "onProgress">;
  readonly #options: SyncReportOptions;
  readonly #line: ProgressLine;
  #samples: { readonly atMs: number; readonly progress: SyncProgress }[] = [];

  constructor(options: SyncReportOptions) {
    this.#options = options;
    // A bar would overwrite the listing.
    const isSilent = options.json || (options.listsChanges && process.stdout.isTTY === true);
    this.#line = new ProgressLine(options.what, isSilent);
    this.hooks = {
      onChange: options.json || options.listsChanges ? (change) => this.#change(change) : undefined,
      onFailure: (failure) => this.#failure(failure),
      onProgress: isSilent ? undefined : (progress) => this.#progress(progress),
    };
  }

  #change({ action, path, type, bytes }: SyncChange): Promise<void> {
    const line = this.#options.json
      ? JSON.stringify({ action, path: relative(path), type: TYPE_NAMES[type], bytes })
      : `${action.padEnd(6)} ${printablePath(relative(path))}${type === FileType.DIRECTORY ? "/" : ""}`;
    // A slow reader must slow the run down, or the lines would fill the memory.
    return writeOutput(`${line}\n`);
  }

  #failure({ path, side, message }: SyncFailure): void {
    if (this.#options.json) process.stdout.write(`${JSON.stringify({ action: "fail", path: relative(path), side, error: message })}\n`);
    const root = this.#options[side];
    const whole = path === "" ? root : `${root.replace(/\/+$/, "")}/${textOf(path)}`;
    this.#line[Symbol.dispose]();
    process.stderr.write(`kiseki: ${printablePath(whole)}: ${printable(message)}\n`);
  }

  #progress(progress: SyncProgress): void {
    const { files, bytes, total, isVerifying } = progress;
    const now = { atMs: performance.now(), progress };
    this.#samples = [...this.#samples.filter((sample) => sample.progress.isVerifying === isVerifying).slice(1 - SAMPLES_MAX), now];
    const [first = now] = this.#samples;
    const seconds = (now.atMs - first.atMs) / 1_000;
    const rateOf = (measure: (of: SyncProgress) => number): number => (measure(progress) - measure(first.progress)) / (seconds || 1);
    this.#line.show(workOf(progress), total === null ? null : workOf(total), () => {
      const rate = rateOf(isVerifying ? (of) => of.bytes : (of) => of.copiedBytes + of.sharedBytes);
      const left = total === null || rateOf(workOf) <= 0 ? null : Math.max(0, workOf(total) - workOf(progress)) / rateOf(workOf);
      return [
        `${isVerifying ? "verify " : ""}${humanCount(files)}${total === null ? "" : `/${humanCount(total.files)}`} files`,
        `${humanBytes(bytes)}${total === null ? "" : `/${humanBytes(total.bytes)}`}`,
        `${humanBytes(rate)}/s`,
        ...(left === null ? [] : [`${humanSeconds(Math.max(1, left))} left`]),
      ].join(", ");
    });
  }

  [Symbol.dispose](): void {
    this.#line[Symbol.dispose]();
  }
}

function relative(path: Name): string {
  return path === "" ? "." : textOf(path);
}

function workOf({ files, bytes }: { readonly files: number; readonly bytes: number }): number {
  return bytes + files * FILE_WEIGHT_BYTES;
}
