/** The steps that the scenarios of failovers share. */
import { CallError } from "../application.ts";
import { Mount } from "../mount.ts";
import { START_TIMEOUT_MS } from "../run.ts";
import { sleep } from "../runtime/time.ts";
import type { Topology } from "../topology.ts";
import type { World } from "../world.ts";

/** The mounts start spread over the period of their pings, so that their leases do not all expire at once. */
const HEARTBEAT_MS = 1_700;

/** Starts the nodes, and mounts the default namespace `mountCount` times. */
export async function startSite(world: World, topology: Topology, mountCount: number): Promise<void> {
  world.addresses = topology.addresses;
  await topology.start();
  await world.asOperator(async () => undefined, { timeoutMs: START_TIMEOUT_MS });
  for (let i = 0; i < mountCount; i++) {
    const mount = new Mount(world, `m${i}`, { namespace: "default" });
    await mount.start();
    world.mounts.push(mount);
    await sleep(HEARTBEAT_MS / mountCount);
  }
}

/** A failover is only a pause, so a failed call is always a finding. The run continues, to show the other losses too. */
export async function forbidErrors({ history }: World, work: Promise<void>): Promise<void> {
  try {
    await work;
  } catch (error) {
    if (!(error instanceof CallError)) throw error;
    history.find(`${error.code} from ${error.call}`, error.message);
  }
}
