/**
 * Counts a mount's waits for the kernel that a timeout has ended. Such a timeout can hide a deadlock, because the call still succeeds.
 * docs/internals/TIMERS.md explains each wait.
 */
import { appendFileSync } from "node:fs";
import { withTimeout } from "#common/async/timeout.ts";
import type { Logger } from "#common/log.ts";

/** These waits expire only if a process is stopped, a node is unreachable, or kiseki has a bug. */
const UNEXPECTED = ["probe", "kernel_size", "inode_lock", "notifier"] as const;
/** These waits can expire on a healthy mount, because FUSE does not show whether the awaited event can come. */
const BY_DESIGN = [
  "untraced_lock",
  "write_during_cut",
  "write_during_open",
  "writeback",
  "retried_lookup",
  "locked_directory",
  "locked_names",
] as const;

export type KernelWait = (typeof UNEXPECTED)[number] | (typeof BY_DESIGN)[number];

/** A file to which each unexpected expiry adds a line. Unlike a metric, it outlasts a process that a test kills. */
const DEBUG_FILE = process.env.KISEKI_DEBUG_EXPIRED_WAITS;

const counts = new Map<KernelWait, number>([...UNEXPECTED, ...BY_DESIGN].map((wait) => [wait, 0]));
let log: Logger | null = null;

export function logExpiredWaitsTo(logger: Logger): void {
  log = logger;
}

/** An unexpected expiry is also logged, the 1st, 2nd, 4th, 8th time and so on. */
export function noteExpired(wait: KernelWait): void {
  const count = (counts.get(wait) ?? 0) + 1;
  counts.set(wait, count);
  if (BY_DESIGN.some((name) => name === wait)) return;
  if (Number.isInteger(Math.log2(count))) log?.warn({ wait, count }, "a wait for the kernel has expired");
  try {
    if (DEBUG_FILE !== undefined) appendFileSync(DEBUG_FILE, `${wait}\n`);
  } catch (err) {
    log?.warn({ err }, "cannot write to KISEKI_DEBUG_EXPIRED_WAITS");
  }
}

/** The result of `work`, or null if the wait expires after `ms`. */
export function countingExpiry<T>(wait: KernelWait, work: Promise<T>, ms: number): Promise<T | null> {
  return withTimeout(work, ms, () => {
    noteExpired(wait);
    return null;
  });
}

export function expiredWaits(): Record<string, number> {
  return Object.fromEntries(counts);
}
