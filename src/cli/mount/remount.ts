/** mount -o remount: changes the named flags of an existing mount with mount(2), and keeps the others. */

import { GivenOptions, type MountConfig } from "#common/config/mount-config.ts";
import { OPT_IN_FLAGS } from "#common/config/mount-options.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { mountAt } from "#common/process/system/mountinfo.ts";
import { MS_BIND, MS_NOATIME, MS_NODEV, MS_NODIRATIME, MS_NOEXEC, MS_NOSUID, MS_RDONLY, MS_RELATIME } from "#ffi/libc/constants.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { remount } from "#ffi/libc/libc.ts";
import { findMount } from "../shared/mounts/find-mount.ts";
import { isKisekiMount } from "../shared/mounts/mountpoint.ts";

/** The flags that each word of mount(8) sets and clears. */
const WORDS: Readonly<Record<string, readonly [set: number, clear: number]>> = {
  ro: [MS_RDONLY, 0],
  rw: [0, MS_RDONLY],
  nosuid: [MS_NOSUID, 0],
  suid: [0, MS_NOSUID],
  nodev: [MS_NODEV, 0],
  dev: [0, MS_NODEV],
  noexec: [MS_NOEXEC, 0],
  exec: [0, MS_NOEXEC],
  noatime: [MS_NOATIME, MS_RELATIME],
  atime: [MS_RELATIME, MS_NOATIME],
  relatime: [MS_RELATIME, MS_NOATIME],
  strictatime: [MS_RELATIME, MS_NOATIME],
  nodiratime: [MS_NODIRATIME, 0],
  diratime: [0, MS_NODIRATIME],
};

/** Applies `words` to the flags that mountinfo shows ("rw,nosuid,nodev,noatime"), and returns flags for mount(2). */
function flagsAfter(shown: string, words: readonly string[]): number {
  let flags = MS_RELATIME;
  for (const word of [...shown.split(","), ...words]) {
    const [set, clear] = WORDS[word] ?? [0, 0];
    flags = (flags & ~clear) | set;
  }
  return flags;
}

/**
 * For a live upgrade: takes suid and dev from a mount to which mount.kiseki before 0.11.0 gave them unasked. Returns the remaining flags.
 * @throws LibcError
 */
export function revokeUnaskedFlags({ mountpoint, kernelFlags, given }: MountConfig): readonly string[] {
  const options = new GivenOptions([given]);
  // Only the helper takes the tenant from a source such as HOST:PORT/TENANT.
  const isFromHelper = options.source("tenant").split("/")[1] === options.read("tenant");
  const unasked = [...OPT_IN_FLAGS].flatMap(([name, flag]) => (kernelFlags.includes(flag) && options.read(name) !== true ? [flag] : []));
  const mount = mountAt(mountpoint);
  if (!isFromHelper || unasked.length === 0 || mount === null || process.geteuid?.() !== 0) return kernelFlags;
  const words = unasked.map((flag) => `no${flag}`);
  // With MS_BIND, the flags of the filesystem itself stay, such as sync.
  remount(mountpoint, MS_BIND | flagsAfter(mount.options, words));
  return kernelFlags.filter((flag) => !unasked.includes(flag));
}

/** @throws CommandError if there is no kiseki mount, or the kernel refuses the change */
export function remountCommand(mountpoint: string, words: readonly string[]): void {
  const mount = mountAt(mountpoint);
  if (mount === null || !isKisekiMount(mountpoint)) {
    throw new CommandError(ExitStatus.failure, `${mountpoint}: no kiseki mount to change with -o remount; see: findmnt -t fuse.kiseki`);
  }
  // mount(8) adds rw to a remount that does not say ro, so a snapshot stays read-only instead of refusing it.
  const forced = (findMount(mountpoint)?.snapshot ?? null) === null ? [] : ["ro"];
  try {
    remount(mountpoint, flagsAfter(mount.options, [...words, ...forced]));
  } catch (error) {
    if (!(error instanceof LibcError)) throw error;
    const why = error.message.includes("EPERM")
      ? "only root may change a mount"
      : `${error.message}; close the files that are open for writing`;
    throw new CommandError(ExitStatus.failure, `${mountpoint}: can't be remounted: ${why}`);
  }
}
