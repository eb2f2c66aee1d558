/** The state of the machine before a measurement, and its description. */
import { readFileSync, writeFileSync } from "node:fs";
import { availableParallelism, cpus, release, tmpdir, totalmem } from "node:os";
import { runOk } from "#test/support/harness.ts";
import { STEP_TIMEOUT_MS, touchMemory } from "./workload.ts";

/** Long enough for 20 of the kernel's ticks on each CPU. */
const SAMPLE_MS = 200;
const IDLE_BELOW_CPUS = 0.3;
/** A machine that is still busy after this many samples has other work, which the paired rounds even out. */
const SAMPLES_MAX = 10;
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

/** Also drops dentries and inodes. `bytes`: what the next workload moves. */
export async function emptyPageCache(bytes = 0): Promise<void> {
  await settle();
  writeFileSync("/proc/sys/vm/drop_caches", "3");
  // The data is cached once by a server or the local disk, and once by the mount.
  if (bytes > 0) await touchMemory(Math.min(2 * bytes, totalmem() / 4));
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
