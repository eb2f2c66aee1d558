/**
 * The body of `kiseki mount-lister`, which lists the directories whose file handles arrive on its standard input.
 *
 * It is a process of its own: a thread that waits for its own mount cannot be killed, and would keep a crashed mount process from exiting.
 *
 * It uses a detached copy of the mount, so that its open directories do not block umount, and exits after a minute without work.
 */
import { fstatSync } from "node:fs";
import { constants } from "node:os";
import { POLLIN } from "#ffi/libc/constants.ts";
import { openByHandle, openDetached, readEntries, resolveName } from "#ffi/libc/directories.ts";
import { LibcError } from "#ffi/libc/errors.ts";
import { close, poll, read } from "#ffi/libc/libc.ts";
import { MappedMemory } from "#ffi/libc/memory.ts";
import { pollfd } from "#ffi/libfuse3/layout.ts";
import { FILE_HANDLE_BYTES } from "./file-handle.ts";

const STDIN = 0;
const FOREVER = -1;
/** The copy of the mount stays open this long for further handles. It keeps an unmounted filesystem alive meanwhile. */
const LINGER_MS = 20;
/** Larger than any reply, so that the kernel drops no entries. */
const ENTRIES_BYTES = 128 * 1024;
/** The bits of a minor device number that are stored below the major one; see makedev(3). */
const LOW_MINORS = 256;
const HIGH_MINOR_FACTOR = 2 ** 20;

/** Returns at the end of the input. `minor`: of the mount's device, whose major number is 0. @throws if the mount cannot be listed */
export function runLister(mountpoint: string, minor: number): void {
  const device = (minor % LOW_MINORS) + Math.floor(minor / LOW_MINORS) * HIGH_MINOR_FACTOR;
  const entries = Buffer.alloc(ENTRIES_BYTES);
  using handle = new MappedMemory(FILE_HANDLE_BYTES);
  using input = new MappedMemory(pollfd.SIZE);
  input.view.setInt32(pollfd.fd, STDIN, true);
  input.view.setInt16(pollfd.events, POLLIN, true);
  for (let root: number | null = null; ;) {
    if (poll(input.address, 1, root === null ? FOREVER : LINGER_MS) <= 0) {
      if (root !== null) close(root);
      root = null;
      continue;
    }
    const length = read(STDIN, handle.address, handle.length);
    if (length < FILE_HANDLE_BYTES) return;
    root ??= openDetached(mountpoint);
    if (fstatSync(root).dev !== device) throw new Error(`${mountpoint}: the mount was moved or covered`);
    const directory = openByHandle(root, handle.bytes);
    if (directory === -constants.errno.EPERM) throw new LibcError("open_by_handle_at", -directory);
    // The directory may have been deleted meanwhile.
    if (directory < 0) continue;
    // The kernel asks for the attributes of further entries only if one of the earlier ones was used (FUSE_READDIRPLUS_AUTO).
    for (let name = readEntries(directory, entries); name !== null; name = readEntries(directory, entries)) resolveName(directory, name);
    close(directory);
  }
}
