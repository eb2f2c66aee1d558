/** The state of the machine before a measurement, and its description. */
import { readFileSync, writeFileSync } from "node:fs";
import { availableParallelism, cpus, release, tmpdir, totalmem } from "node:os";
import { runOk } from "#test/support/harness.ts";
import type { Filesystem, MountOptions, Round } from "./scenario.ts";
import { runAs, STEP_TIMEOUT_MS } from "./workload.ts";

/** Every turn waits for at least one sample, so it is short: five of the kernel's ticks on each CPU. */
const SAMPLE_MS = 50;
const IDLE_BELOW_CPUS = 0.5;
/** A machine that is still busy after this many samples has other work, which the paired turns even out. */
const SAMPLES_MAX = 20;
const TICK_MS = 10;

function busyMs(): number {
  const [user = 0, nice = 0, system = 0] = readFileSync("/proc/stat", "utf8").split(/\s+/).slice(1, 4).map(Number);
  return (user + nice + system) * TICK_MS;
}

/** Waits for the background work of earlier measurements, so that one filesystem does not pay for another's. */
export async function settle(): Promise<void> {
  await runOk("sync", [], { timeoutMs: STEP_TIMEOUT_MS });
  for (let sample = 0; sample < SAMPLES_MAX; sample++) {
    const before = busyMs();
    await Bun.sleep(SAMPLE_MS);
    if (busyMs() - before < IDLE_BELOW_CPUS * SAMPLE_MS) return;
  }
}

/** Makes a filesystem store what it has buffered, so that its timers do not fire in the next one's turn. */
export async function flush(filesystem: Filesystem): Promise<void> {
  await runAs(filesystem, ["sync", filesystem.path]);
}

/** Drops all clean pages, dentries and inodes of the machine. */
export async function emptyPageCache(): Promise<void> {
  await settle();
  writeFileSync("/proc/sys/vm/drop_caches", "3");
}

/** Gives every contender a new mount and an empty page cache. */
export async function coldMounts(round: Round, options?: MountOptions): Promise<void> {
  await round.together(({ filesystem }) => filesystem.remount(options));
  await emptyPageCache();
}

export function peakMemoryMib(pid: number): number {
  return Number(/^VmHWM:\s*(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) / 1_024;
}

export async function describeMachine(): Promise<string> {
  const filesystem = (await runOk("findmnt", ["--noheadings", "--first-only", "--output", "FSTYPE", "--target", tmpdir()])).trim();
  const kind = readFileSync("/proc/cpuinfo", "utf8").includes(" hypervisor") ? "a virtual machine" : "a machine";
  const processor = `${availableParallelism()} CPUs (${cpus()[0]
    ?.model.replaceAll(/\((R|TM)\)/g, "")
    .trim()})`;
  const linux = release().split(".").slice(0, 2).join(".");
  return `${kind} with ${processor}, ${Math.round(totalmem() / 2 ** 30)} GiB of memory, Linux ${linux} and one disk with ${filesystem}`;
}
