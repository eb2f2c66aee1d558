/** The signals of a thread that waits for a reply, from /proc. The kernel's INTERRUPT does not name the signal, and comes once for each request. */
import { constants } from "node:os";
import { procStat } from "./proc-files.ts";
import { threadStatus } from "./thread-status.ts";

/**
 * A thread's pending signal, from weakest to strongest. "terminating": it asks the process to end, but may have a handler. "unknown": the
 * thread cannot be seen.
 */
export type PendingSignal = "none" | "incidental" | "other" | "terminating" | "fatal" | "unknown";

function maskOf(...names: (keyof typeof constants.signals)[]): bigint {
  return names.reduce((mask, name) => mask | (1n << BigInt(constants.signals[name] - 1)), 0n);
}

/** The kernel turns every signal that kills the process into this one. */
const FATAL = maskOf("SIGKILL");
const TERMINATING = maskOf("SIGHUP", "SIGINT", "SIGQUIT", "SIGTERM");
/** Shells, profilers, runtimes and job control send these routinely. They are not meant to interrupt a call. */
const INCIDENTAL = maskOf(
  "SIGCHLD",
  "SIGURG",
  "SIGWINCH",
  "SIGPROF",
  "SIGVTALRM",
  "SIGIO",
  "SIGCONT",
  "SIGSTOP",
  "SIGTSTP",
  "SIGTTIN",
  "SIGTTOU",
);
/** This bit in the flags of /proc/PID/stat says that the thread is exiting because of a signal. */
const PF_SIGNALED = 0x400;

/** The strongest signal that is pending and not blocked. */
export function pendingSignal(pid: number): PendingSignal {
  const field = threadStatus(pid);
  // After its INTERRUPT a caller runs, or sleeps uninterruptibly. Any other thread only has its number, in another pid namespace.
  if (field === null || !["R", "D"].includes(field("State")[0] ?? "")) return "unknown";
  const mask = (name: string): bigint => BigInt(`0x${field(name)[0] ?? "0"}`);
  const pending = (mask("SigPnd") | mask("ShdPnd")) & ~mask("SigBlk");
  if ((pending & FATAL) !== 0n) return "fatal";
  if ((pending & TERMINATING) !== 0n) return "terminating";
  if ((pending & ~INCIDENTAL) !== 0n) return "other";
  return pending === 0n ? "none" : "incidental";
}

/** A killed process closes its files after it has taken the signal, so no INTERRUPT comes for those requests. */
export function isBeingKilled(pid: number): boolean {
  return ((procStat(pid)?.flags ?? 0) & PF_SIGNALED) !== 0;
}
