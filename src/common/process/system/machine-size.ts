/** The CPUs and the memory that this process may use: the machine's, within the limits of its cgroup and all groups above (cgroups(7)). */
import { availableParallelism, totalmem } from "node:os";
import { dirname, join, relative } from "node:path";
import { minOf } from "#common/arrays.ts";
import { type MountEntry, parseMountinfo } from "./mountinfo.ts";
import { kernelText } from "./proc-files.ts";

export interface MachineSize {
  /** The number of usable CPUs. A quota can make it a fraction. */
  readonly cpus: number;
  readonly memoryBytes: number;
}

/** The directories of the process's group and its ancestors, in version 2 and in the controller's tree of version 1. */
function groupsOf(controller: string, memberships: string, mounts: readonly MountEntry[]): string[] {
  const groups: string[] = [];
  for (const [, controllers = "", path = ""] of memberships.matchAll(/^\d+:([^:]*):(.*)$/gm)) {
    if (controllers !== "" && !controllers.split(",").includes(controller)) continue;
    const mount = mounts.findLast(({ type, superOptions }) =>
      controllers === "" ? type === "cgroup2" : type === "cgroup" && superOptions.split(",").includes(controller),
    );
    if (mount === undefined) continue;
    // A container sees only its own group, at the mountpoint.
    const below = relative(mount.root, path);
    for (let at = below.startsWith("..") ? "." : below; at !== "." && at !== ""; at = dirname(at)) groups.push(join(mount.mountpoint, at));
    groups.push(mount.mountpoint);
  }
  return groups;
}

/** "max", -1 and a missing file mean no limit. */
function least(limits: readonly number[]): number {
  return minOf(limits.filter((limit) => limit > 0));
}

/** The cgroup's limits, with Infinity where there is no limit. `proc`: the process's directory in /proc. */
export function controlGroupLimits(proc = "/proc/self"): MachineSize {
  const memberships = kernelText(join(proc, "cgroup"));
  const mounts = parseMountinfo(kernelText(join(proc, "mountinfo")));
  const cpus = groupsOf("cpu", memberships, mounts).map((group) => {
    const read = (name: string): string => kernelText(join(group, name));
    const [quota, period] = (read("cpu.max") || `${read("cpu.cfs_quota_us")} ${read("cpu.cfs_period_us")}`).split(" ");
    return Number(quota) / Number(period);
  });
  const memory = groupsOf("memory", memberships, mounts).flatMap((group) =>
    ["memory.max", "memory.high", "memory.limit_in_bytes"].map((name) => Number(kernelText(join(group, name)))),
  );
  return { cpus: least(cpus), memoryBytes: least(memory) };
}

export function machineSize(): MachineSize {
  const { cpus, memoryBytes } = controlGroupLimits();
  return { cpus: Math.min(cpus, availableParallelism()), memoryBytes: Math.min(memoryBytes, totalmem()) };
}
