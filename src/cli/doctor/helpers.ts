/** Checks the helpers of mount(8) and umount(8). Root runs them, so they must not lead to a file that another user can replace. */
import { constants, existsSync, realpathSync, statSync } from "node:fs";
import { dirname } from "node:path";
import { shellWord } from "#client/assembly/migrate-command.ts";
import { UMOUNT_HELPER } from "../shared/mounts/utab.ts";
import type { Diagnosis } from "./checks.ts";

/** In a sticky directory, such as /tmp, only the owner of an entry can replace it. */
const STICKY = 0o1000;

/** Whether only root can change the file and all directories above it. `path` has no symbolic links. */
function isOnlyRoots(path: string): boolean {
  const stat = statSync(path);
  const isShared = (stat.mode & (constants.S_IWGRP | constants.S_IWOTH)) !== 0;
  if (stat.uid !== 0 || (isShared && !(stat.isDirectory() && (stat.mode & STICKY) !== 0))) return false;
  return path === dirname(path) || isOnlyRoots(dirname(path));
}

/** The commands that link `helper` to this binary, or to root's own copy of it. */
function linkCommands(helper: string, ln: string): string {
  const binary = process.execPath;
  if (isOnlyRoots(binary)) return `${ln} ${shellWord(binary)} ${helper}, as root`;
  // Some sites let a group write to /usr/local.
  const isLocalSafe = existsSync("/usr/local/bin") && isOnlyRoots(realpathSync("/usr/local/bin")) && binary !== "/usr/local/bin/kiseki";
  const copy = isLocalSafe ? "/usr/local/bin/kiseki" : "/usr/sbin/kiseki";
  return `install -m 755 ${shellWord(binary)} ${copy} && ${ln} ${copy} ${helper}, as root`;
}

function check(name: string, helper: string, consequence: string): Diagnosis {
  if (!existsSync(helper))
    return { name, state: "could", found: `${helper} is missing; ${consequence}`, cure: linkCommands(helper, "ln -s") };
  const target = realpathSync(helper);
  if (isOnlyRoots(target)) return { name, state: "well", found: `${helper} is installed`, cure: null };
  const found = `${helper} leads to ${target}, which a user other than root can replace`;
  return { name, state: "could", found, cure: linkCommands(helper, "ln -sf") };
}

export function helpers(): Diagnosis[] {
  return [
    check("mount(8)", "/sbin/mount.kiseki", "mount -t kiseki and /etc/fstab need it"),
    check("umount(8)", UMOUNT_HELPER, "umount returns before the flush, so a shutdown can lose closed files"),
  ];
}
