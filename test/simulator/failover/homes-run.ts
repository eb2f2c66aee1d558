/** One run with several tenants on a cluster. They must spread over the nodes, return home after a fault, and then stay there. */
import { Cluster } from "../cluster/cluster.ts";
import { type Plan, START_TIMEOUT_MS, select } from "../run.ts";
import { stream } from "../runtime/random.ts";
import { sleep } from "../runtime/time.ts";
import { SimulatedS3 } from "../store/simulated-s3.ts";
import type { World } from "../world.ts";
import { OwnerChanges } from "./owner-changes.ts";
import { PARTIAL_FAULTS } from "./partial-faults.ts";
import { startSite } from "./steps.ts";

/** Nine tenants in all. */
export const OTHER_TENANTS = 8;
const SHARE = 3;
/** The nodes move one tenant at a time, and avoid a node that was unfit a short while ago. */
const RETURN_MAX_MS = 900_000;
const POLL_MS = 1_000;
/** The replicas get their copies of a new tenant within this time. */
const COPYING_MS = 10_000;
/** An operator's pause between the restarts of two nodes. */
const RESTART_PAUSE_MS = [3_000, 15_000] as const;
/** Long enough for a node to yield all its tenants. */
const UNFIT_MS = 45_000;

/** @returns the number of nodes that had to give up their tenants */
type Upset = (world: World, cluster: Cluster) => Promise<number>;

const rollingRestart: Upset = async (_, { nodes }) => {
  for (const node of nodes) {
    const { running } = node;
    await running?.process.run(() => running.node.stop());
    node.kill();
    await node.start();
    await sleep(stream("swarm").integer(...RESTART_PAUSE_MS));
  }
  return nodes.length;
};

function unfitNode(name: string): Upset {
  return async (world, cluster) => {
    const node = stream("swarm").pick(cluster.nodes);
    PARTIAL_FAULTS[name]({ world, cluster, node, ms: UNFIT_MS });
    await sleep(UNFIT_MS);
    const kept = ownersOf(world, cluster).filter((owner) => owner === node.name).length;
    if (kept > 0) world.history.find("an unfit node keeps tenants", `${node.name} still owns ${kept}`);
    return 1;
  };
}

const UPSETS: Record<string, Upset> = {
  "rolling-restart": rollingRestart,
  ...Object.fromEntries(Object.keys(PARTIAL_FAULTS).map((name) => [name, unfitNode(name)])),
};

function ownersOf({ site }: World, cluster: Cluster): (string | null)[] {
  return [site.tenant, ...site.otherTenants.keys()].map((tenant) => cluster.ownerOf(tenant));
}

/** Waits up to `withinMs` for every tenant to be owned by its entry in `homes`. */
async function checkAtHome(world: World, cluster: Cluster, homes: readonly (string | null)[], withinMs: number): Promise<void> {
  for (let waitedMs = 0; ; waitedMs += POLL_MS) {
    const owners = ownersOf(world, cluster);
    const text = `the owners are ${owners.join(", ")}, and the homes ${homes.join(", ")}`;
    if (Bun.deepEquals(owners, homes)) return world.history.note("checker", text);
    if (waitedMs >= withinMs) return world.history.find("tenants are not at home", text);
    await sleep(POLL_MS);
  }
}

async function useTenants(world: World): Promise<void> {
  for (const tls of world.site.otherTenants.values())
    await world.asOperator((client) => client.call("statfs", { ns: "default" }), { tls, timeoutMs: START_TIMEOUT_MS });
}

export async function runHomes(world: World, plan: Plan): Promise<void> {
  const [name, upset] = stream("swarm").pick(select(UPSETS, plan.faults));
  new SimulatedS3(world.history, world.network);
  const cluster = new Cluster(world, true);
  await startSite(world, cluster, 0);
  await useTenants(world);
  await sleep(COPYING_MS);
  const homes = ownersOf(world, cluster);
  if (cluster.nodes.some(({ name }) => homes.filter((home) => home === name).length !== SHARE))
    world.history.find("new tenants are not spread", homes.join(", "));

  const changes = new OwnerChanges(world.history, cluster);
  world.history.note("FAULT", name);
  const struckNodes = await upset(world, cluster);
  await checkAtHome(world, cluster, homes, RETURN_MAX_MS);
  // A tenant may leave each of those nodes, and return home after each.
  changes.checkAtMost(2 * struckNodes, "a tenant is passed back and forth");
  await changes.checkSettled();
  await checkAtHome(world, cluster, homes, 0);
  await useTenants(world);
}
