/** The command and environment with which kiseki starts itself again. */

import { openSync, readSync } from "node:fs";
import { closing } from "#common/closing.ts";
import { HAS_JIT } from "#common/version.ts";

/** The binary, or bun and the script when run from source. After an update this is the new binary. */
export function ownCommand(): [string, ...string[]] {
  // The kernel adds the suffix if the file was replaced before this process was started from it, and the prefix for a copy in memory.
  const program = process.execPath.replace(/^\/memfd:| \(deleted\)$/g, "");
  return Bun.main.startsWith("/$bunfs/") ? [program] : [program, Bun.main];
}

/** The argv0 for a child that umount(8)'s helper may start. A copy of the binary can have the helper's name, which takes no commands. */
export const CHILD_NAME = "kiseki";

export interface Program {
  readonly command: [string, ...string[]];
  /** The name for ps. */
  readonly argv0: string;
}

/** The exact binary that this process runs. Its path is not accessed: an update may have replaced the file, or a mount may hide it. */
export function sameProgram(): Program {
  const [program, ...before] = ownCommand();
  return { command: ["/proc/self/exe", ...before], argv0: program };
}

/**
 * JavaScriptCore reads its options only from the environment, at startup. Its slowest compiler (FTL) is disabled: on few cores it competes
 * with requests, and the hot paths are native code. Measured on two cores, creating 4,000 files: 2.9 s instead of 3.4 for a new client,
 * and 2.4 s instead of 2.9 for a warm one.
 */
const ENGINE_OPTIONS: Readonly<Record<string, string>> = HAS_JIT ? { BUN_JSC_useFTLJIT: "0" } : {};

/**
 * A storage node's thread pool for blocking disk calls. The default is one thread a core, so on two cores two chunk writes would delay
 * every fsync. The size exceeds the limit on concurrent chunk I/O (disk-slots.ts). Threads start on demand.
 */
const NODE_THREADS = 24;
/** Further threads for each disk of the chunk cache, all of which it blocks if it hangs. At most half of them write. */
export const CACHE_DISK_THREADS = 16;

export function nodeOptions(cacheDisks: number): Record<string, string> {
  return { UV_THREADPOOL_SIZE: String(NODE_THREADS + cacheDisks * CACHE_DISK_THREADS) };
}

/**
 * On AMD Zen 3 and later, glibc's memcpy (`rep movsb`) is up to 20 times slower if the target's page offset is a few bytes above the
 * source's, as after a 16-byte tag (sourceware.org, bug 30994). This selects vector instructions for all sizes.
 */
const AMD_OPTIONS: Readonly<Record<string, string>> = { GLIBC_TUNABLES: "glibc.cpu.x86_rep_movsb_threshold=0x40000000" };
/** The vendor is in the second line; the whole file takes long on a machine with many cores. */
const CPUINFO_HEAD_BYTES = 128;

function isAmd(): boolean {
  const head = Buffer.alloc(CPUINFO_HEAD_BYTES);
  try {
    using file = closing(openSync("/proc/cpuinfo", "r"));
    readSync(file.fd, head);
  } catch {
    // Hidden, as by systemd's ProcSubset=pid: glibc's own choice stays.
  }
  return head.includes("AuthenticAMD");
}

export function ownEnvironment(): Record<string, string> {
  return Object.fromEntries(Object.entries(process.env).filter((entry): entry is [string, string] => entry[1] !== undefined));
}

/** The environment for a process that serves requests. The user's own values take precedence. */
export function servingEnvironment(more: Readonly<Record<string, string>> = {}): Record<string, string> {
  return { ...ENGINE_OPTIONS, ...(isAmd() ? AMD_OPTIONS : {}), ...more, ...ownEnvironment() };
}

/** Re-executes this process with the environment above (execve(2), same pid), unless it already has it. */
export function enterServingEnvironment(more: Readonly<Record<string, string>> = {}): void {
  if (Object.keys({ ...ENGINE_OPTIONS, ...more }).every((name) => process.env[name] !== undefined)) return;
  const [program, ...before] = ownCommand();
  try {
    process.execve?.(program, [program, ...before, ...process.argv.slice(2)], servingEnvironment(more));
  } catch {
    // The binary is gone or not executable. Everything works without the options, only a little slower.
  }
}
