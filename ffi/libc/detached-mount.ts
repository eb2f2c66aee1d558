/** A mount that only a descriptor leads to, and that ends with it. Needs Linux 5.2 and root. */
import { dlopen, FFIType } from "bun:ffi";
import { LibcError } from "./errors.ts";
import { close, errno } from "./libc.ts";

/** asm-generic/unistd.h, linux/mount.h: the same on every architecture. */
const SYS_FSOPEN = 430;
const SYS_FSCONFIG = 431;
const SYS_FSMOUNT = 432;
const FSOPEN_CLOEXEC = 1;
const FSCONFIG_SET_STRING = 1;
const FSCONFIG_CMD_CREATE = 6;
const FSMOUNT_CLOEXEC = 1;

// glibc has no wrappers before 2.36.
const byName = dlopen("libc.so.6", { syscall: { args: ["i64", "ptr", "i64"], returns: FFIType.i64_fast } }).symbols;
const byFd = dlopen("libc.so.6", { syscall: { args: ["i64", "i64", "i64", "i64", "i64", "i64"], returns: FFIType.i64_fast } }).symbols;
const byOption = dlopen("libc.so.6", { syscall: { args: ["i64", "i64", "i64", "ptr", "ptr", "i64"], returns: FFIType.i64_fast } }).symbols;

/** Mounts a filesystem, and returns the descriptor of its root. @throws LibcError */
export function mountDetached(type: string, options: Readonly<Record<string, string>> = {}): number {
  const context = Number(byName.syscall(SYS_FSOPEN, Buffer.from(`${type}\0`), FSOPEN_CLOEXEC));
  if (context < 0) throw new LibcError("fsopen", errno());
  try {
    for (const [key, value] of Object.entries(options))
      if (byOption.syscall(SYS_FSCONFIG, context, FSCONFIG_SET_STRING, Buffer.from(`${key}\0`), Buffer.from(`${value}\0`), 0) < 0)
        throw new LibcError("fsconfig", errno());
    if (byFd.syscall(SYS_FSCONFIG, context, FSCONFIG_CMD_CREATE, 0, 0, 0) < 0) throw new LibcError("fsconfig", errno());
    const root = Number(byFd.syscall(SYS_FSMOUNT, context, FSMOUNT_CLOEXEC, 0, 0, 0));
    if (root < 0) throw new LibcError("fsmount", errno());
    return root;
  } finally {
    close(context);
  }
}
