/**
 * Stages a dataset of many small files, reads one shuffled epoch of it, and releases it. Reports each step's time and the client's peak
 * memory. `scripts/bench --large-dataset` runs this; USAGE has the options.
 */
import { existsSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { run } from "./filesystems.ts";
import { populate } from "./large-dataset/populate.ts";
import type { Row } from "./training/rows.ts";
import { KisekiSubject } from "./training/subjects.ts";
import { Tools } from "./training/tools.ts";

const USAGE = `usage: scripts/bench --large-dataset [option ...]
  --files N,...     the sizes to measure (default: 1300000, which needs 20 GB of disk space)
  --file-bytes N    the size of a file, 8 to 4096 (default: 4096)
  --epoch-files N   read only the first N files, in shuffled order
  --keep DIRECTORY  create the datasets there, and keep them for the next run`;

const READERS = 8;
/** From the stamp that the workload checks, to one page. */
const FILE_BYTES = { min: 8, max: 4_096 };
const BINARY = join(import.meta.dir, "../../dist/kiseki");

const { values } = parseArgs({
  options: {
    files: { type: "string", default: "1300000" },
    "file-bytes": { type: "string", default: String(FILE_BYTES.max) },
    "epoch-files": { type: "string" },
    keep: { type: "string" },
    help: { type: "boolean" },
  },
});
const fileBytes = Number(values["file-bytes"]);

/** Aborted by a signal. The benchmark then stops after the current step, and unmounts. */
const interruption = new AbortController();

async function measure(work: string, files: number): Promise<void> {
  const tools = new Tools(work, true);
  const epochFiles = Math.min(files, Number(values["epoch-files"] ?? files));
  const row: Row = {
    name: "large-dataset",
    dataset: { name: `${files}-of-${fileBytes}`, create: () => undefined },
    state: "staged",
    peers: [],
    unit: "files/s",
    amount: files,
    bytes: files * fileBytes,
    targets: [],
    command: (directory) => tools.workload("epoch", directory, epochFiles, fileBytes, READERS),
  };
  const marker = join(work, `${row.dataset.name}.populated`);
  if (!existsSync(marker)) rmSync(join(work, "kiseki", row.dataset.name), { recursive: true, force: true });
  const subject = new KisekiSubject({ name: "kiseki", binary: BINARY, isUnderTest: true, options: [] }, work, row);
  await using running = new AsyncDisposableStack();
  running.defer(() => subject.stop());
  await subject.start();
  if (!existsSync(marker)) {
    await populate(subject.access, basename(subject.directory), files, fileBytes);
    writeFileSync(marker, "");
    await subject.remount();
  }
  const pid = subject.pids.client ?? 0;
  const step = async (name: string, count: number, action: () => unknown): Promise<void> => {
    // Signal handlers run only while this task yields.
    await Bun.sleep(1);
    interruption.signal.throwIfAborted();
    // Resets the peak, see proc(5).
    writeFileSync(`/proc/${pid}/clear_refs`, "5");
    const [startMs, cpuBefore, before] = [performance.now(), cpuSecondsOf(pid), residentMiB(pid, "VmRSS")];
    action();
    const seconds = (performance.now() - startMs) / 1_000;
    const figures = [seconds.toFixed(1), Math.round(count / seconds), (cpuSecondsOf(pid) - cpuBefore).toFixed(1)];
    console.log(`| ${[files, name, ...figures, before, residentMiB(pid, "VmHWM")].join(" | ")} |`);
  };
  await step("stage", files, () => subject.stage());
  tools.evict([subject.access.cacheDir]);
  await step("epoch", epochFiles, () => run(row.command(subject.directory, false)));
  await step("release", files, () => run([BINARY, "stage", "--release-all", "--cache-dir", subject.access.cacheDir]));
}

function residentMiB(pid: number, field: "VmRSS" | "VmHWM"): number {
  return Math.round(Number(new RegExp(`${field}:\\s*(\\d+)`).exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) / 1_024);
}

/** Of the main thread, which limits all three steps. */
function cpuSecondsOf(pid: number): number {
  return Number(readFileSync(`/proc/${pid}/schedstat`, "utf8").split(" ")[0]) / 1e9;
}

if (values.help === true) {
  console.log(USAGE);
} else if (!/^[1-9]\d*(,[1-9]\d*)*$/.test(values.files)) {
  console.error(`--files ${values.files}: give positive integers, separated by commas`);
  process.exitCode = 2;
} else if (!Number.isInteger(fileBytes) || fileBytes < FILE_BYTES.min || fileBytes > FILE_BYTES.max) {
  console.error(`--file-bytes ${values["file-bytes"]}: give a whole number from ${FILE_BYTES.min} to ${FILE_BYTES.max}`);
  process.exitCode = 2;
} else if (!/^[1-9]\d*$/.test(values["epoch-files"] ?? "1")) {
  console.error(`--epoch-files ${values["epoch-files"]}: give a positive integer`);
  process.exitCode = 2;
} else {
  for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => interruption.abort(new Error("interrupted")));
  const work = values.keep === undefined ? mkdtempSync(join(tmpdir(), "kiseki-large-dataset-")) : resolve(values.keep);
  mkdirSync(work, { recursive: true });
  console.log("| files | step | seconds | files/s | main thread's CPU seconds | client's MiB before | peak MiB |");
  console.log("|--:|---|--:|--:|--:|--:|--:|");
  try {
    for (const files of values.files.split(",")) await measure(work, Number(files));
  } finally {
    if (values.keep === undefined) rmSync(work, { recursive: true, force: true });
  }
}
