/**
 * A mount on `/dev/fd/N`: another process, such as Apptainer, has mounted /dev/fuse and passes the descriptor (libfuse's convention). The
 * directory is unknown, and every container uses the same N, so the mount goes by a name of its own: /dev/fd/N:TAG.
 */
import { randomBytes } from "node:crypto";
import { fstatSync } from "node:fs";
import { poll } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { pollfd } from "#ffi/libfuse3/layout.ts";
import { CommandError, ExitStatus } from "../failure.ts";

/** st_rdev of /dev/fuse: major 10, minor 229. */
export const FUSE_RDEV = (10 << 8) | 229;
const TAG_BYTES = 4;

/** With no event asked for, poll(2) reports only POLLERR, which /dev/fuse has before it is mounted and once its connection has ended. */
export function isDisconnected(device: number): boolean {
  using entry = new MappedMemory(pollfd.SIZE);
  entry.view.setInt32(pollfd.fd, device, true);
  return poll(entry.address, 1, 0) > 0;
}

/** The name for a mountpoint argument of the form /dev/fd/N. Any other, or one of a directory, is returned as it is. @throws CommandError */
export function nameIfPassedDevice(mountpoint: string): string {
  const fd = Number(/^\/dev\/fd\/(\d{1,9})$/.exec(mountpoint)?.[1]);
  if (Number.isNaN(fd)) return mountpoint;
  const refusal = (why: string): CommandError =>
    new CommandError(
      ExitStatus.failure,
      `${mountpoint}: ${why}; give a directory, or let a tool such as apptainer --fusemount pass the device`,
    );
  let stat: ReturnType<typeof fstatSync>;
  try {
    stat = fstatSync(fd);
  } catch {
    throw refusal("not an open file descriptor");
  }
  if (stat.isDirectory()) return mountpoint;
  if (!stat.isCharacterDevice() || stat.rdev !== FUSE_RDEV) throw refusal("not a descriptor of /dev/fuse");
  if (isDisconnected(fd)) throw refusal("this descriptor of /dev/fuse is not mounted");
  return `/dev/fd/${fd}:${randomBytes(TAG_BYTES).toString("hex")}`;
}

/** The descriptor in such a name, which is valid in the command that was given it. null: `mountpoint` is a directory. */
export function passedDeviceOf(mountpoint: string): number | null {
  const fd = /^\/dev\/fd\/(\d+):[0-9a-f]+$/.exec(mountpoint)?.[1];
  return fd === undefined ? null : Number(fd);
}
