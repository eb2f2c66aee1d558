/** Control groups (cgroups(7), version 2), by which a service manager accounts for, limits and stops processes. */
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { readMounts } from "./mountinfo.ts";
import { kernelText } from "./proc-files.ts";

/** The process's group, as a path below the root of the tree; null: it is in none, or has ended. */
function groupOf(pid: number): string | null {
  return /^0::(.*)$/m.exec(kernelText(`/proc/${pid}/cgroup`, "utf8"))?.[1] ?? null;
}

/** Moves this process into the cgroup of `pid`. @throws the system's error if that is not permitted */
export function joinControlGroup(pid: number): void {
  const group = groupOf(pid);
  if (group === null || group === groupOf(process.pid)) return;
  const root = readMounts().find(({ type }) => type === "cgroup2")?.mountpoint;
  if (root !== undefined) writeFileSync(join(root, group, "cgroup.procs"), String(process.pid));
}
