/**
 * execve(2) without losing signals. SIGHUP, SIGINT, SIGTERM and SIGUSR1 stay blocked until the new image has installed its handlers and
 * calls unblockSignals(). With the runtime's `process.execve`, they could kill the process in between. The new image must not
 * wait in the event loop before then, because that unblocks all signals.
 *
 * Blocking covers only the calling thread. Until the exec has ended the others, one of them can catch a signal, and the runtime would note
 * it in memory that the exec discards. So the handler of a stop signal is alarm(2) during that time: its timer survives the exec.
 */
import { dlopen, type Pointer, ptr, read } from "bun:ffi";
import { readdirSync } from "node:fs";
import { constants } from "node:os";
import { F_SETFD, FD_CLOEXEC, SIG_BLOCK, SIG_UNBLOCK } from "./constants.ts";
import { LibcError } from "./errors.ts";
import { SIGSET_BYTES } from "./layout.ts";

const { __errno_location, alarm, execve, fcntl, sigaction, signal, sigprocmask, sigtimedwait } = dlopen("libc.so.6", {
  __errno_location: { args: [], returns: "ptr" },
  alarm: { args: ["u32"], returns: "u32" },
  execve: { args: ["ptr", "ptr", "ptr"], returns: "int" },
  fcntl: { args: ["int", "int", "int"], returns: "int" },
  sigaction: { args: ["int", "ptr", "ptr"], returns: "int" },
  signal: { args: ["int", "ptr"], returns: "ptr" },
  sigprocmask: { args: ["int", "ptr", "ptr"], returns: "int" },
  sigtimedwait: { args: ["ptr", "ptr", "ptr"], returns: "int" },
}).symbols;

const { SIGALRM, SIGHUP, SIGINT, SIGTERM, SIGUSR1 } = constants.signals;
const HELD = [SIGALRM, SIGHUP, SIGINT, SIGTERM, SIGUSR1];
/** More bytes than a struct sigaction, which is only saved and restored here. */
const SIGACTION_MAX_BYTES = 256;
/** A struct timespec of zero. */
const NO_WAIT = new BigInt64Array(new ArrayBuffer(2 * BigInt64Array.BYTES_PER_ELEMENT));

function signalSet(signals: readonly number[]): BigUint64Array {
  const set = new BigUint64Array(new ArrayBuffer(SIGSET_BYTES));
  for (const number of signals) set[0] = (set[0] as bigint) | (1n << BigInt(number - 1));
  return set;
}

/** Unblocks the signals, which delivers any that arrived since the exec. A stop signal from just before it is delivered as SIGTERM. */
export function unblockSignals(): void {
  const wasStopped = alarm(0) > 0 || sigtimedwait(signalSet([SIGALRM]), null, NO_WAIT) === SIGALRM;
  if (wasStopped) process.kill(process.pid, "SIGTERM");
  sigprocmask(SIG_UNBLOCK, signalSet(HELD), null);
}

/** Makes alarm(2) the signal's handler. Returns a function that restores the previous one. */
function divertToAlarm(name: NodeJS.Signals): () => void {
  const number = constants.signals[name];
  const before = new Uint8Array(new ArrayBuffer(SIGACTION_MAX_BYTES));
  sigaction(number, null, before);
  signal(number, (alarm as unknown as { ptr: Pointer }).ptr);
  return () => void sigaction(number, before, null);
}

/** A null-terminated array of C strings, in memory that does not move. */
function strings(texts: readonly string[]): { readonly addresses: BigUint64Array; readonly bytes: Uint8Array } {
  const parts = texts.map((text) => Buffer.from(`${text}\0`));
  const bytes = new Uint8Array(new ArrayBuffer(parts.reduce((sum, { length }) => sum + length, 1)));
  const addresses = new BigUint64Array(new ArrayBuffer(BigUint64Array.BYTES_PER_ELEMENT * (texts.length + 1)));
  let at = 0;
  for (const [i, part] of parts.entries()) {
    bytes.set(part, at);
    addresses[i] = BigInt(ptr(bytes, at));
    at += part.length;
  }
  return { addresses, bytes };
}

/**
 * Does all slow preparation, and returns a function that executes `program` with only the standard descriptors and `inherited`. `args` includes
 * argv[0]. From now on, `stopSignals` are kept for the new image. If the exec fails, that function delivers them here and throws LibcError.
 */
export function prepareProgram(
  program: string,
  args: readonly string[],
  env: Record<string, string>,
  inherited: readonly number[],
  stopSignals: readonly NodeJS.Signals[],
): () => never {
  const [path, argv] = [strings([program]), strings(args)];
  const envp = strings(Object.entries(env).map(([name, value]) => `${name}=${value}`));
  for (const name of readdirSync("/proc/self/fd")) {
    const fd = Number(name);
    if (fd > 2) fcntl(fd, F_SETFD, inherited.includes(fd) ? 0 : FD_CLOEXEC);
  }
  const held = signalSet(HELD);
  const diverted = stopSignals.map(divertToAlarm);
  return () => {
    sigprocmask(SIG_BLOCK, ptr(held), null);
    execve(ptr(path.bytes), ptr(argv.addresses), ptr(envp.addresses));
    const errno = read.i32(__errno_location() as NonNullable<ReturnType<typeof __errno_location>>);
    for (const restore of diverted) restore();
    unblockSignals();
    throw new LibcError(`execve(${program})`, errno);
  };
}
