/**
 * Protects a process's memory against core dumps and tracing (prctl(2), getrlimit(2)), and against swapping (mlock(2)), and keeps a process
 * from outliving its parent. Main thread only: the first call opens the library.
 */
import { dlopen, FFIType, ptr } from "bun:ffi";

/** asm-generic/resource.h */
const RLIMIT_CORE = 4;
/** linux/prctl.h */
const PR_SET_PDEATHSIG = 1;
const PR_SET_DUMPABLE = 4;
const SIGKILL = 9;
const SIGCHLD = 17;

function load() {
  return dlopen("libc.so.6", {
    setrlimit: { args: ["int", "ptr"], returns: "int" },
    prctl: { args: ["int", "u64", "u64", "u64", "u64"], returns: "int" },
    mlock: { args: ["ptr", FFIType.u64], returns: "int" },
  }).symbols;
}

let libc: ReturnType<typeof load> | undefined;

/** Disables core dumps, and lets only root trace this process or read its memory. Returns false if the system refuses. */
export function forbidDumps(): boolean {
  libc ??= load();
  const none = new BigUint64Array(2);
  const limited = libc.setrlimit(RLIMIT_CORE, ptr(none)) === 0;
  return libc.prctl(PR_SET_DUMPABLE, 0, 0, 0, 0) === 0 && limited;
}

/** Keeps the pages of `bytes` out of swap. False: RLIMIT_MEMLOCK does not allow it. */
export function lockMemory(bytes: Uint8Array): boolean {
  libc ??= load();
  return bytes.length === 0 || libc.mlock(ptr(bytes), bytes.length) === 0;
}

/** The kernel kills this process when the thread that started it ends, even while this process is stopped or blocked. */
export function dieWithParent(): void {
  libc ??= load();
  libc.prctl(PR_SET_PDEATHSIG, SIGKILL, 0, 0, 0);
}

/** This process gets SIGCHLD when the thread that started it ends. Returns false if the system refuses. */
export function signalParentsEnd(): boolean {
  libc ??= load();
  return libc.prctl(PR_SET_PDEATHSIG, SIGCHLD, 0, 0, 0) === 0;
}
