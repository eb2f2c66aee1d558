/**
 * Finds other holders of a mount. A mount namespace that was created while it existed (unshare, a container, ip netns exec) has a copy,
 * which keeps the filesystem alive after it is unmounted here.
 */
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { printable } from "../printable.ts";
import { type MountEntry, mountAt, parseMountinfo } from "./mountinfo.ts";

/** The first process that sees this device number (MountEntry.device), as "process 123 (bash)". null: none is visible. */
export function holderOfMount(device: string): string | null {
  for (const pid of readdirSync("/proc")) {
    if (!/^\d+$/.test(pid)) continue;
    try {
      // The third field; no other one before the mountpoint looks like it, and spaces in names are escaped.
      if (!readFileSync(`/proc/${pid}/mountinfo`, "latin1").includes(` ${device} `)) continue;
      return `process ${pid} (${printable(readFileSync(`/proc/${pid}/comm`, "utf8").trim())})`;
    } catch {
      // The process has ended, or is another user's.
    }
  }
  return null;
}

/** One process of each other mount namespace that has a copy of `mount` on top of the same path. */
export function namespacesWithMount({ mountpoint, device }: MountEntry): number[] {
  const seen = new Set([readlinkSync("/proc/self/ns/mnt")]);
  const pids = readdirSync("/proc").map(Number).filter(Number.isInteger);
  return pids.filter((pid) => {
    try {
      const namespace = readlinkSync(`/proc/${pid}/ns/mnt`);
      if (seen.has(namespace)) return false;
      // Processes of one namespace see different paths if their roots differ.
      const hasCopy = mountAt(mountpoint, parseMountinfo(readFileSync(`/proc/${pid}/mountinfo`, "latin1")))?.device === device;
      if (hasCopy) seen.add(namespace);
      return hasCopy;
    } catch {
      // The process has ended, or is another user's.
      return false;
    }
  });
}
