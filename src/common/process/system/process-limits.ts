/** This process's resource limits (getrlimit(2)), and the words that name one as the cause of a failure. */
import { kernelText } from "./proc-files.ts";

const KIB = 1_024;
/** `ulimit -v` for a mount with the default options, on a machine of any size: 8 GiB. */
export const ADDRESS_SPACE_KIB = 8 * KIB * KIB;
/** `ulimit -u` for a mount with the default options. The runtime starts up to one thread for each core on demand. */
export const TASKS = 512;

/** The runtime, libfuse and ffi/ report these failures only as text. */
const NO_TASK = /Failed to (spawn|start) .*thread|(fork\(\)|posix_spawnp?) failed: (errno 11\b|Resource temp)|EAGAIN.*posix_spawn/;
const NO_MEMORY = /Out of memory|ENOMEM|Cannot allocate memory|failed: errno 12\b|address space/i;

/** A line of /proc/self/limits. Infinity: unlimited, or unknown. */
export function limitOf(line: string): { soft: number; hard: number } {
  const found = new RegExp(`^${line}\\s+(\\S+)\\s+(\\S+)`, "m").exec(kernelText("/proc/self/limits"));
  const number = (text = "unlimited"): number => (text === "unlimited" ? Number.POSITIVE_INFINITY : Number(text));
  return { soft: number(found?.[1]), hard: number(found?.[2]) };
}

/** Whether the kernel counts reserved address space against the machine's memory. */
export function hasStrictOvercommit(): boolean {
  return kernelText("/proc/sys/vm/overcommit_memory").trim() === "2";
}

/** The limits on virtual memory that are below `kib`, as in "ulimit -v is 1048576". */
export function memoryLimitsBelow(kib: number): string[] {
  return Object.entries({ "-v": "Max address space", "-d": "Max data size" }).flatMap(([flag, line]) => {
    const limitKib = Math.floor(limitOf(line).soft / KIB);
    return limitKib < kib ? `ulimit ${flag} is ${limitKib}` : [];
  });
}

/** Names the limit on the user's processes and threads, if it is below `tasks`. */
export function taskLimitsBelow(tasks: number): string[] {
  const { soft } = limitOf("Max processes");
  return soft < tasks ? [`ulimit -u is ${soft}`] : [];
}

/** The limits that explain an error with this message, and the remedy. null: the error is of another kind. */
export function limitsBehind(message: string): string | null {
  if (!NO_TASK.test(message) && !NO_MEMORY.test(message)) return null;
  const memory = [...memoryLimitsBelow(Number.POSITIVE_INFINITY), ...(hasStrictOvercommit() ? ["vm.overcommit_memory is 2"] : [])];
  if (NO_TASK.test(message)) {
    // A thread also needs address space for its stack.
    const limits = [...taskLimitsBelow(Number.POSITIVE_INFINITY), ...memory, "the cgroup's pids.max applies"];
    return `no further process or thread can start (${limits.join(", ")}); raise the limit`;
  }
  if (memory.length === 0) return null;
  return `virtual memory is limited (${memory.join(", ")}); raise the limit, or lower cache_l1_max`;
}

/** Names the limits that may have killed a child process without a message, or returns null if none is low. */
export function lowLimits(): string | null {
  const limits = [...memoryLimitsBelow(ADDRESS_SPACE_KIB), ...taskLimitsBelow(TASKS)];
  return limits.length === 0 ? null : `${limits.join(" and ")}, which may be too low`;
}
