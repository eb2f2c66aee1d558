/** Decides whether a filesystem's reads update atime. */
import { mountAt } from "#common/process/system/mountinfo.ts";
import type { FilesystemJob } from "./filesystem-job.ts";

/** The mount table decides, because FUSE does not report a remount. A command's own filesystem has no mountpoint, and updates nothing. */
export function keepsAtimes({ mountpoint, readOnly = false, kernelFlags = [] }: FilesystemJob["config"]): boolean {
  if (mountpoint === undefined) return false;
  const mount = mountAt(mountpoint);
  if (mount?.type !== "fuse.kiseki") return !readOnly && !kernelFlags.includes("noatime");
  return !mount.options.split(",").some((flag) => flag === "ro" || flag === "noatime");
}
