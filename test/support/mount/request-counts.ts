/** Counts the requests that reach a mount's process. */
import { ControlClient } from "#client/control/client.ts";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { until } from "../deadline.ts";

export const activityOf = (mountpoint: string): ReturnType<ControlClient["activity"]> =>
  new ControlClient(findRuntimeEntry(mountpoint)?.control ?? "").activity();

async function totals(mountpoint: string): Promise<Map<string, number>> {
  const { fuse } = await activityOf(mountpoint);
  return new Map(Object.entries(fuse).map(([name, { latency }]) => [name, latency.count]));
}

/** The FUSE requests during `work`, by operation. Operations without a request are absent. */
export async function requestsDuring(mountpoint: string, work: () => Promise<unknown>): Promise<Record<string, number>> {
  const before = await totals(mountpoint);
  await work();
  const counts = Array.from(await totals(mountpoint), ([name, count]) => [name, count - (before.get(name) ?? 0)] as const);
  return Object.fromEntries(counts.filter(([, count]) => count > 0));
}

/**
 * Repeats `work` until one run sends none of the requests that `isUnwanted` selects. A single run would be flaky, because other test files
 * drop the kernel's caches. @throws Error
 */
export async function untilCached(mountpoint: string, work: () => Promise<unknown>, isUnwanted: (name: string) => boolean): Promise<void> {
  await until(async () => !Object.keys(await requestsDuring(mountpoint, work)).some(isUnwanted), `a run without ${isUnwanted}`);
}
