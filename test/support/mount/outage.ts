/** Mounts that lose their node. */
import { until } from "../deadline.ts";
import { KISEKI, runOk, TestMount, TestNode } from "../harness.ts";
import { activityOf } from "./request-counts.ts";

export const META_TTL_MS = 200;
/** A short max_disconnect_seconds. A mount pings after a third of it, so a live node may stall for 2 s and cause no wipe. */
export const DISCONNECT_SECONDS = 4;

export async function nodeWithPolicy(...policy: string[]): Promise<TestNode> {
  const node = await TestNode.start();
  await runOk(KISEKI, ["policy", "set", ...policy, "--data-dir", node.dataDir]);
  return node;
}

export async function mountOf(node: TestNode): Promise<TestMount> {
  return await TestMount.mount(node, { args: ["-o", `meta_ttl_ms=${META_TTL_MS}`] });
}

/** Waits until the mount has seen its connection close. Until then it takes its requests for sent. @throws Error */
export async function untilDisconnected(mount: TestMount): Promise<void> {
  await until(async () => (await activityOf(mount.path)).node.address === null, "the mount to notice the lost connection");
}

/**
 * Repeats `work` until a run has sent no request, and so cannot have waited for the node. A single run could meet a background request,
 * such as the return of idle credit. @throws Error
 */
export async function untilWithoutRequests(mount: TestMount, work: () => Promise<void>): Promise<void> {
  const sent = async (): Promise<number> => {
    const { operations, waiting } = (await activityOf(mount.path)).node;
    return Object.values(operations).reduce((sum, { latency }) => sum + latency.count, waiting);
  };
  await until(async () => {
    const before = await sent();
    await work();
    return (await sent()) === before;
  }, "a run without a request to the node");
}
