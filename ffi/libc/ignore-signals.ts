/** Ignores signals by number (signal(2)). The runtime has no listeners for real-time signals, and runs none in a process that blocks. */
import { dlopen } from "bun:ffi";

/** asm-generic/signal-defs.h */
const SIG_IGN = 1;

/** Returns those of `signals` that were not ignored before. */
export function ignoreSignals(signals: readonly number[]): number[] {
  const { signal } = dlopen("libc.so.6", { signal: { args: ["int", "i64"], returns: "i64" } }).symbols;
  return signals.filter((number) => Number(signal(number, SIG_IGN)) !== SIG_IGN);
}
