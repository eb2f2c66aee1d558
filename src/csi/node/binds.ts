/** The bind mounts that give a volume to pods. They send no request to the volume's mount, so they cannot hang. */

import { type MountEntry, mountAt } from "#common/process/system/mountinfo.ts";
import { MNT_DETACH, MS_BIND, MS_NODEV, MS_NOEXEC, MS_NOSUID, MS_RDONLY } from "#ffi/libc/constants.ts";
import { bindMount, remount, umount2 } from "#ffi/libc/libc.ts";
import { Code, StatusError } from "../grpc/status.ts";
import { createDirectory } from "./records.ts";

export function hasFlag({ options }: MountEntry, flag: "ro" | "noexec"): boolean {
  return options.split(",").includes(flag);
}

/** Detaches whatever is mounted at `path`, without a flush. */
export function detach(path: string): void {
  while (mountAt(path) !== null) {
    try {
      umount2(path, MNT_DETACH);
    } catch (error) {
      // A scrub of the cache may have detached a dead mount first.
      if (mountAt(path) !== null) throw error;
    }
  }
}

/** The bind mount inherits nosuid and nodev. @throws StatusError if `source` is no longer mounted; LibcError */
export function bind(source: MountEntry, target: string, from = source.mountpoint): void {
  createDirectory(target);
  bindMount(from, target);
  if (mountAt(target)?.device === source.device) return;
  // The pod would write to the machine's own disk.
  detach(target);
  throw new StatusError(Code.unavailable, `${source.mountpoint} was unmounted while it was being bound; the next attempt mounts it again`);
}

/**
 * A new bind mount propagates from the plugin's container to the host, but a later change of its flags does not. So the flags are set on a
 * bind mount at `scratch`, and `target` is a copy of that.
 */
export function bindReadOnly(source: MountEntry, target: string, scratch: string): void {
  try {
    bind(source, scratch);
    remount(scratch, MS_BIND | MS_RDONLY | MS_NOSUID | MS_NODEV | (hasFlag(source, "noexec") ? MS_NOEXEC : 0));
    bind(source, target, scratch);
  } finally {
    detach(scratch);
  }
}
