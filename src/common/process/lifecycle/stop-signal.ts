/** Turns stop signals into one AbortSignal, and handles the signals that reopen the log. */

import { constants } from "node:os";
import { ignoreSignals } from "#ffi/libc/ignore-signals.ts";

/** The signals with which a scheduler may warn a job, and that mean nothing to a mount. */
export const WARNING_SIGNALS: readonly NodeJS.Signals[] = ["SIGQUIT", "SIGALRM", "SIGXCPU", "SIGVTALRM", "SIGPROF"];
/** The signals that terminals and schedulers send to a job, and that would end a process that does not handle them. */
export const JOB_SIGNALS: readonly NodeJS.Signals[] = ["SIGHUP", "SIGINT", "SIGTERM", "SIGUSR1", "SIGUSR2", ...WARNING_SIGNALS];
/** SIGRTMIN and SIGRTMAX of glibc. */
const REALTIME = { first: 34, last: 64 };
export const REALTIME_SIGNALS = Array.from({ length: REALTIME.last - REALTIME.first + 1 }, (_, index) => REALTIME.first + index);

/** Keeps a process of a mount alive when its whole job gets one of `signals`, or a real-time signal. */
export function ignoreJobSignals(signals = WARNING_SIGNALS): void {
  ignoreSignals([...signals.map((name) => constants.signals[name]), ...REALTIME_SIGNALS]);
}

/** Any interval would do: the first signal arrives at once. */
const RESEND_MS = 100;

let isIgnoring: (signal: NodeJS.Signals) => boolean = () => false;

/** Signals do not stop this process while `condition` holds. It is evaluated at each signal. */
export function ignoreStopSignalsWhile(condition: typeof isIgnoring): void {
  isIgnoring = condition;
}

/** Aborts at the first SIGINT, SIGTERM or SIGHUP. A second one during shutdown exits at once. */
export function untilStopped(): AbortSignal {
  return abortsAt(["SIGINT", "SIGTERM", "SIGHUP"]);
}

/** Like untilStopped, for a server. SIGUSR1 calls `reopenLog`, as logrotate expects. So does SIGHUP, unless the process has a terminal. */
export function whileServing(reopenLog: () => void): AbortSignal {
  process.on("SIGUSR1", reopenLog);
  if (process.stdin.isTTY === true) return untilStopped();
  process.on("SIGHUP", reopenLog);
  return abortsAt(["SIGINT", "SIGTERM"]);
}

/**
 * Resolves when the listeners of all signals that were caught so far have run. A timer can fire before them, but signals are handled in
 * order. So this waits for one more, which nothing else uses.
 */
export async function untilSignalsHandled(): Promise<void> {
  const { promise, resolve } = Promise.withResolvers<unknown>();
  process.once("SIGURG", resolve);
  const send = (): boolean => process.kill(process.pid, "SIGURG");
  // A signal's listener does not keep the process alive.
  const timer = setInterval(send, RESEND_MS);
  send();
  await promise;
  clearInterval(timer);
}

function abortsAt(signals: readonly NodeJS.Signals[]): AbortSignal {
  const controller = new AbortController();
  // An idempotent stop: unlike the other signals, repeating it never forces an exit.
  process.on("SIGUSR2", () => {
    if (!isIgnoring("SIGUSR2")) controller.abort("SIGUSR2");
  });
  for (const signal of signals) {
    process.on(signal, () => {
      if (isIgnoring(signal)) return;
      if (controller.signal.aborted) process.exit(130);
      controller.abort(signal);
    });
  }
  return controller.signal;
}
