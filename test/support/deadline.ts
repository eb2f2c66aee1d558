/** Waiting for a condition. */

/** For any wait of a test. Missing it fails the run, so even a loaded machine must meet it. */
export const DEADLINE_MS = 120_000;
const POLL_MS = 20;

/** Polls until `holds` returns true. @throws Error that names `what`, or else quotes the condition */
export async function until(holds: () => boolean | Promise<boolean>, what = String(holds), timeoutMs = DEADLINE_MS): Promise<void> {
  const deadline = performance.now() + timeoutMs;
  while (!(await holds())) {
    if (performance.now() > deadline) throw new Error(`waited ${timeoutMs} ms for ${what}`);
    await Bun.sleep(POLL_MS);
  }
}
