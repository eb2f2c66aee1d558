/**
 * Child processes as a shell starts them (posix_spawn(3), waitpid(2)). Bun.spawn cannot do that: it takes arguments and environment as Unicode, closes
 * inherited descriptors, resets ignored signals and hides adopted orphans. Main thread only.
 */
import { dlopen, ptr, read } from "bun:ffi";
import { F_SETFD, FD_CLOEXEC } from "./constants.ts";
import { LibcError } from "./errors.ts";

const libc = dlopen("libc.so.6", {
  __errno_location: { args: [], returns: "ptr" },
  fcntl: { args: ["int", "int", "int"], returns: "int" },
  pipe: { args: ["ptr"], returns: "int" },
  posix_spawn_file_actions_adddup2: { args: ["ptr", "int", "int"], returns: "int" },
  posix_spawn_file_actions_destroy: { args: ["ptr"], returns: "int" },
  posix_spawn_file_actions_init: { args: ["ptr"], returns: "int" },
  posix_spawnattr_init: { args: ["ptr"], returns: "int" },
  posix_spawnattr_setflags: { args: ["ptr", "i16"], returns: "int" },
  posix_spawnattr_setsigdefault: { args: ["ptr", "ptr"], returns: "int" },
  posix_spawnattr_setsigmask: { args: ["ptr", "ptr"], returns: "int" },
  posix_spawnp: { args: ["ptr", "ptr", "ptr", "ptr", "ptr", "ptr"], returns: "int" },
  prctl: { args: ["int", "u64", "u64", "u64", "u64"], returns: "int" },
  waitpid: { args: ["int", "ptr", "int"], returns: "int" },
}).symbols;

/** spawn.h, bits/waitflags.h, linux/prctl.h: the same on every architecture. */
const POSIX_SPAWN_SETSIGDEF = 0x04;
const POSIX_SPAWN_SETSIGMASK = 0x08;
const WNOHANG = 1;
const PR_SET_CHILD_SUBREAPER = 36;
/** More bytes than glibc's posix_spawnattr_t (336), posix_spawn_file_actions_t (80) and sigset_t (128) need. */
const OPAQUE_BYTES = 512;

export interface SpawnOptions {
  /** The command and its arguments. The command is looked up in PATH. */
  readonly argv: readonly Uint8Array[];
  /** The environment, as NAME=VALUE entries. */
  readonly env: readonly Uint8Array[];
  /** The descriptor for the child's standard input. Default: this process's standard input. */
  readonly stdin?: number;
  /** Signals that stay pending in the child. */
  readonly blocked?: readonly number[];
  /** Signals that get their default action although this process ignores them. */
  readonly defaulted?: readonly number[];
}

const opaque = (): BigUint64Array => new BigUint64Array(new ArrayBuffer(OPAQUE_BYTES));

function signalSet(signals: readonly number[] = []): BigUint64Array {
  const set = opaque();
  set[0] = signals.reduce((bits, signal) => bits | (1n << BigInt(signal - 1)), 0n);
  return set;
}

/** A null-terminated array of pointers, followed by the strings that they point to. */
function stringArray(strings: readonly Uint8Array[]): Uint8Array {
  let offset = BigUint64Array.BYTES_PER_ELEMENT * (strings.length + 1);
  const bytes = new Uint8Array(new ArrayBuffer(strings.reduce((sum, { length }) => sum + length + 1, offset)));
  const pointers = new BigUint64Array(bytes.buffer, 0, strings.length);
  for (const [i, string] of strings.entries()) {
    bytes.set(string, offset);
    pointers[i] = BigInt(ptr(bytes, offset));
    offset += string.length + 1;
  }
  return bytes;
}

/** Returns the child's pid. @throws LibcError, also with the errno of execve(2) */
export function spawn({ argv, env, stdin, blocked, defaulted }: SpawnOptions): number {
  const [attributes, actions, pid] = [opaque(), opaque(), new Int32Array(1)];
  libc.posix_spawnattr_init(attributes);
  libc.posix_spawnattr_setflags(attributes, POSIX_SPAWN_SETSIGDEF | POSIX_SPAWN_SETSIGMASK);
  libc.posix_spawnattr_setsigmask(attributes, signalSet(blocked));
  libc.posix_spawnattr_setsigdefault(attributes, signalSet(defaulted));
  libc.posix_spawn_file_actions_init(actions);
  if (stdin !== undefined) libc.posix_spawn_file_actions_adddup2(actions, stdin, 0);
  const file = Buffer.concat([...argv.slice(0, 1), new Uint8Array(1)]);
  const errno = libc.posix_spawnp(pid, file, actions, attributes, stringArray(argv), stringArray(env));
  libc.posix_spawn_file_actions_destroy(actions);
  if (errno !== 0) throw new LibcError("posix_spawnp", errno);
  return pid[0] as number;
}

/** Reaps one child that has exited. `status` is as a shell reports it: 128 + N after signal N. null: there is none now. */
export function reapChild(): { readonly pid: number; readonly status: number } | null {
  const result = new Int32Array(1);
  const pid = libc.waitpid(-1, result, WNOHANG);
  if (pid <= 0) return null;
  const word = result[0] as number;
  const signal = word & 0x7f;
  return { pid, status: signal === 0 ? (word >> 8) & 0xff : 128 + signal };
}

/** From now on, descendants whose parent exits become children of this process. */
export function becomeSubreaper(): void {
  libc.prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0);
}

export function setCloseOnExec(fd: number, isClosed: boolean): void {
  libc.fcntl(fd, F_SETFD, isClosed ? FD_CLOEXEC : 0);
}

/** Creates a pipe whose ends are close-on-exec. @throws LibcError */
export function createPipe(): { readonly readEnd: number; readonly writeEnd: number } {
  const ends = new Int32Array(2);
  if (libc.pipe(ends) !== 0) {
    throw new LibcError("pipe", read.i32(libc.__errno_location() as NonNullable<ReturnType<typeof libc.__errno_location>>));
  }
  for (const fd of ends) setCloseOnExec(fd, true);
  return { readEnd: ends[0] as number, writeEnd: ends[1] as number };
}
