/**
 * performance.now(), held still while the request loop handles one request without waiting. A lookup checks five leases and timeouts, and
 * each reading of the clock stalls the CPU until its earlier loads are done.
 *
 * The application is waiting at the held time, so a lease that was valid then covers the call.
 */

/** The time at which the clock is held, or 0 while it runs. */
let heldMs = 0;

export function requestNowMs(): number {
  return heldMs === 0 ? performance.now() : heldMs;
}

/** Call releaseClock() before returning to the event loop. */
export function holdClock(nowMs: number): void {
  heldMs = nowMs;
}

export function releaseClock(): void {
  heldMs = 0;
}
