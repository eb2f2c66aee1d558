/** Runs one test file in its own process, mount namespace and temporary directory, so that a hang, crash or leak affects no other file. */
import { chmodSync, closeSync, existsSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { basename, join, resolve } from "node:path";
import { startCpuMeter } from "./cpu-meter.ts";
import { parseJunit } from "./junit.ts";
import { killLeftProcesses, MARK } from "./leftovers.ts";
import { MountNamespace } from "./mount-namespace.ts";
import { pauseServers } from "./pause-servers.ts";
import type { Job } from "./plan.ts";
import { REPO } from "./repo.ts";
import { mountScratchDisk, unmountScratchDisk } from "./scratch-disk.ts";
import type { Time } from "./times.ts";
import { type Judgement, judge } from "./verdict.ts";

/** From SIGTERM to SIGKILL: time to delete network namespaces and loop devices. */
const STOP_GRACE_MS = 15_000;
/** A third of the usual weight. With less, a guest would miss its time limit on a machine that is never idle. */
const BACKGROUND_NICE = 5;

export interface RunOptions {
  readonly seed: number;
  readonly pausesServers?: boolean;
  readonly usesScratchDisks?: boolean;
  readonly measuresCpu?: boolean;
}

export interface Result extends Judgement, Time {
  /** A circumstance that the log mentions even if the file has passed. */
  readonly remark?: string | undefined;
  readonly name: string;
  readonly output: string;
}

/** Returns null when `abort` stopped the file. Its mounts and processes are gone in either case. */
export async function runFile(job: Job, options: RunOptions, abort: AbortSignal): Promise<Result | null> {
  const { seed, pausesServers, usesScratchDisks, measuresCpu } = options;
  const begin = performance.now();
  const directory = mkdtempSync(join(tmpdir(), "kiseki-test-"));
  const hasDisk = usesScratchDisks && (await mountScratchDisk(directory, seed));
  // Some tests switch to another user, who must reach their mounts.
  chmodSync(directory, 0o755);
  const [reportPath, outputPath] = [join(directory, "report.xml"), join(directory, "output")];
  const outputFd = openSync(outputPath, "a");
  const reporter = ["--reporter=junit", `--reporter-outfile=${reportPath}`];
  const priority = job.isBackground ? ["nice", "-n", String(BACKGROUND_NICE)] : [];
  const meter = measuresCpu ? startCpuMeter(basename(directory)) : null;
  const mounts = await MountNamespace.create();
  const child = Bun.spawn(
    [...(meter?.via ?? []), ...mounts.via, ...priority, process.execPath, "test", ...reporter, resolve(REPO, job.path)],
    {
      cwd: REPO,
      env: { ...job.env, KISEKI_TEST_SEED: String(seed), TMPDIR: directory, [MARK]: directory, NO_COLOR: "1" },
      stdio: ["ignore", outputFd, outputFd],
    },
  );
  closeSync(outputFd);

  let stopped = false;
  let killTimer: Timer | undefined;
  const stop = (): void => {
    stopped = true;
    child.kill("SIGTERM");
    killTimer ??= setTimeout(() => child.kill("SIGKILL"), STOP_GRACE_MS);
  };
  const limitTimer = setTimeout(stop, job.timeoutMs);
  abort.addEventListener("abort", stop);
  if (abort.aborted) stop();
  const ended = new AbortController();
  const pausing = pausesServers ? pauseServers(directory, seed, ended.signal) : undefined;
  const status = await child.exited;
  ended.abort();
  await pausing;
  abort.removeEventListener("abort", stop);
  clearTimeout(limitTimer);
  clearTimeout(killTimer);
  const aborted = abort.aborted;

  const leftMounts = mounts.unmountBelow(directory);
  const leftProcesses = await (stopped ? killLeftProcesses(directory, 0) : killLeftProcesses(directory));
  // A process that was still starting may have mounted since.
  leftMounts.push(...mounts.unmountBelow(directory));
  const isDetached = mounts.mountsBelow(directory).length === 0;
  await mounts.end();
  const output = readFileSync(outputPath, "utf8");
  const report = existsSync(reportPath) ? parseJunit(readFileSync(reportPath, "utf8")) : null;
  // The namespaces of other files keep their copies of the disk until its directory is deleted.
  if (hasDisk) await unmountScratchDisk(directory);
  // Never delete through a mount that could not be detached.
  if (isDetached) rmSync(directory, { recursive: true, force: true });
  const cpuSeconds = meter?.end();
  if (aborted) return null;
  const remark = mounts.failure === null ? undefined : `no mount namespace of its own, so other files can disturb it: ${mounts.failure}`;
  const judgement = judge({ report, output, status, signal: child.signalCode, overran: stopped, leftMounts, leftProcesses });
  return { ...judgement, name: job.name, seconds: (performance.now() - begin) / 1000, cpuSeconds, output, remark };
}
