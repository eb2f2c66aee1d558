/**
 * Root's mounts in utab, the table in which mount(8) keeps the options that the kernel does not know. Without an entry there, umount(8)
 * takes a mount's type from statfs(2), which says only "fuse", and so runs no helper. systemd reads _netdev there, and then unmounts before
 * it stops the network. The table's format is private to util-linux, so its commands make the changes.
 */
import { existsSync } from "node:fs";
import { orDefault } from "#common/or-default.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { MOUNT_TYPE } from "./mountpoint.ts";

export const UMOUNT_HELPER = `/sbin/umount.${MOUNT_TYPE}`;
/** The commands change only the table, and never access the mount. */
const TABLE_ONLY = ["--fake", "--internal-only", "--no-canonicalize"];

/** Whether to write a utab entry. Without the helper an entry has no use, and only root can write one. */
function isWanted(): boolean {
  return process.geteuid?.() === 0 && existsSync(UMOUNT_HELPER);
}

function succeeds(...command: string[]): boolean {
  // The caller's variables may lead into the mount.
  // A container may lack util-linux, and then needs no entry.
  return orDefault(
    false,
    () => Bun.spawnSync(command, { cwd: "/", env: { PATH: "/usr/bin:/bin" }, stdio: ["ignore", "ignore", "ignore"] }).success,
  );
}

/** Replaces any earlier entry, such as that of a mount that was killed. */
export function addToUtab(mountpoint: string): void {
  const mount = isWanted() ? mountAt(mountpoint) : null;
  if (mount === null) return;
  removeFromUtab(mountpoint);
  // helper= selects the helper also for a mount with the option subtype.
  const options = `_netdev,helper=${MOUNT_TYPE}`;
  succeeds("mount", ...TABLE_ONLY, "--types", MOUNT_TYPE, "--options", options, "--source", mount.source, "--target", mountpoint);
}

export function removeFromUtab(mountpoint: string): void {
  if (isWanted()) succeeds("umount", ...TABLE_ONLY, mountpoint);
}
