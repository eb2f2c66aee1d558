/**
 * A node that is busy with the handshakes of thousands of mounts. Each simulated mount stands for hundreds of them, so its first handshake
 * occupies the node for about a second. Meanwhile the other mounts wait, time out and try again.
 */
import { scheduler } from "../runtime/scheduler.ts";
import type { World } from "../world.ts";

/** From now on, the nodes admit at most one of the world's mounts in each `costMs`. */
export function admitSlowly({ mounts, network, history }: World, costMs: number): void {
  const waiting = new Set(mounts.map(({ name }) => name));
  let busyUntilMs = 0;
  network.admissionDelayMs = (host) => {
    if (!waiting.has(host)) return 0;
    if (scheduler.nowMs < busyUntilMs) return busyUntilMs - scheduler.nowMs;
    busyUntilMs = scheduler.nowMs + costMs;
    waiting.delete(host);
    history.note("simulator", `admits ${host}; ${waiting.size} wait`);
    return 0;
  };
}
