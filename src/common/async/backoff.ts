/** Exponential backoff, for every retry that waits. */

export interface Backoff {
  readonly firstMs: number;
  readonly maxMs: number;
}

/** The pause after `failures` earlier failures in a row: `firstMs`, doubled for each, up to `maxMs`. */
export function backoffMs({ firstMs, maxMs }: Backoff, failures: number): number {
  return Math.min(maxMs, firstMs * 2 ** failures);
}

/** A random part of that pause ("full jitter"), so that many clients do not retry together. `random` gives 0 to 1. */
export function jitteredBackoffMs(backoff: Backoff, failures: number, random: () => number = Math.random): number {
  return random() * backoffMs(backoff, failures);
}
