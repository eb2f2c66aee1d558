/** Detects the expiry of the session's leases with a timer, since a silent node sends no message about it. */

/** How often an expired lease is checked for renewal. Far less than a lease lasts, so that no expiry is missed. */
const RENEWAL_CHECK_MS = 500;

/** Calls `onExpired` once each time `validUntilMs` (of performance.now()) passes. Returns a function that stops watching. */
export function watchLeaseExpiry(validUntilMs: () => number, onExpired: () => void): () => void {
  let wasValid = false;
  let timer: Timer;
  const check = (): void => {
    const leftMs = validUntilMs() - performance.now();
    if (wasValid && leftMs <= 0) onExpired();
    wasValid = leftMs > 0;
    timer = setTimeout(check, wasValid ? leftMs : RENEWAL_CHECK_MS).unref();
  };
  check();
  return () => clearTimeout(timer);
}
