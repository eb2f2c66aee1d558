/** Measures the CPU time of a test file in a cgroup. getrusage(2) would miss every mount that runs as a daemon or is killed. */
import { mkdirSync, readFileSync, rmdirSync } from "node:fs";
import { join } from "node:path";

export interface CpuMeter {
  /** The start of a command line, which runs the rest in the cgroup. */
  readonly via: readonly string[];
  /** Removes the cgroup, and returns the CPU time in seconds. */
  end(): number;
}

/** Returns null if this process cannot create a cgroup of version 2 below its own. */
export function startCpuMeter(name: string): CpuMeter | null {
  const root = /^\S+ (\S+) cgroup2 /m.exec(readFileSync("/proc/self/mounts", "utf8"))?.[1];
  const own = /^0::(.*)$/m.exec(readFileSync("/proc/self/cgroup", "utf8"))?.[1];
  if (root === undefined || own === undefined) return null;
  const group = join(root, own, name);
  try {
    mkdirSync(group);
  } catch {
    return null;
  }
  return {
    via: ["sh", "-c", 'echo $$ > "$0/cgroup.procs" && exec "$@"', group],
    end() {
      const microseconds = Number(/^usage_usec (\d+)/.exec(readFileSync(join(group, "cpu.stat"), "utf8"))?.[1]);
      try {
        rmdirSync(group);
      } catch {
        // A process that is still exiting keeps the cgroup, which limits nothing.
      }
      return microseconds / 1e6;
    },
  };
}
