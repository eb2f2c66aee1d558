/** Waiting for a condition. */

/** For any wait of a test. Missing it fails the run, so even a loaded machine must meet it. */
export const DEADLINE_MS = 120_000;
const POLL_MS = 20;
/**
 * A condition that runs a command would keep a core busy for the whole wait. So a pause is up to three times as long as the last check,
 * but short compared with the wait so far.
 */
const PAUSE_PER_CHECK = 3;
const PAUSE_PER_WAIT = 1 / 8;
const PAUSE_MAX_MS = 500;

/** Polls until `holds` returns true. @throws Error that names `what`, or else quotes the condition */
export async function until(holds: () => boolean | Promise<boolean>, what = String(holds), timeoutMs = DEADLINE_MS): Promise<void> {
  const startMs = performance.now();
  for (let checkedMs = startMs; !(await holds()); checkedMs = performance.now()) {
    const nowMs = performance.now();
    if (nowMs - startMs > timeoutMs) throw new Error(`waited ${timeoutMs} ms for ${what}`);
    const pauseMs = Math.min((nowMs - checkedMs) * PAUSE_PER_CHECK, (nowMs - startMs) * PAUSE_PER_WAIT, PAUSE_MAX_MS);
    await Bun.sleep(Math.max(POLL_MS, pauseMs));
  }
}
