/** Waiting for Kubernetes, whose controllers act some time after a request. */

/** The kubelet retries a failed mount after up to two minutes. */
export const TIMEOUT_S = 300;
/** Each attempt starts kubectl, which takes a tenth of a second of CPU time. */
const POLL_MS = 1_000;

/** Repeats `attempt` until it does not throw, and returns its result. @throws Error with the last failure */
export async function eventually<T>(what: string, attempt: () => Promise<T>): Promise<T> {
  const deadline = performance.now() + TIMEOUT_S * 1_000;
  for (;;) {
    try {
      return await attempt();
    } catch (error) {
      if (performance.now() > deadline) throw new Error(`waited ${TIMEOUT_S} s for ${what}: ${(error as Error).message}`);
    }
    await Bun.sleep(POLL_MS);
  }
}
