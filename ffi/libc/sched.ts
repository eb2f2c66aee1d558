/** The scheduling policy of the calling thread: sched(7). */
import { dlopen } from "bun:ffi";

/** linux/sched.h */
const SCHED_OTHER = 0;
const SCHED_RESET_ON_FORK = 0x4000_0000;
const CALLER = 0;

const { symbols } = dlopen("libc.so.6", {
  sched_getscheduler: { args: ["int"], returns: "int" },
  sched_setscheduler: { args: ["int", "int", "ptr"], returns: "int" },
});

/** Keeps new threads and processes from inheriting a negative nice value. false: it failed, or the thread has a special policy. */
export function resetPriorityOnFork(): boolean {
  if ((symbols.sched_getscheduler(CALLER) & ~SCHED_RESET_ON_FORK) !== SCHED_OTHER) return false;
  // struct sched_param has one int, which is 0 for this policy.
  return symbols.sched_setscheduler(CALLER, SCHED_OTHER | SCHED_RESET_ON_FORK, new Int32Array(1)) === 0;
}
