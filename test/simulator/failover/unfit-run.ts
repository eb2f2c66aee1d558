/** One run in which nodes of a cluster fail in part. Applications must only pause, and the tenant must move only if that helps. */
import { Application } from "../application.ts";
import { Cluster } from "../cluster/cluster.ts";
import { type Plan, runPhase, select } from "../run.ts";
import { stream } from "../runtime/random.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import { SimulatedS3 } from "../store/simulated-s3.ts";
import type { World } from "../world.ts";
import { HOLDINGS } from "./holdings.ts";
import { OwnerChanges } from "./owner-changes.ts";
import { loseOtherUplinks, PARTIAL_FAULTS } from "./partial-faults.ts";
import { SteadyWriter } from "./steady-writer.ts";
import { forbidErrors, startSite } from "./steps.ts";

/** Applications continue within this time, once a fit node exists. */
const PAUSE_MAX_MS = 30_000;
/** The replicas get their copies, and the fault begins at any phase of the nodes' probes. */
const WARM_UP_MS = [10_000, 20_000] as const;
/** After each bout of a fault, the nodes have the time to notice that it is over. */
const RESPITE_MS = [10_000, 25_000] as const;

interface Pattern {
  /** Otherwise the fault strikes only the first owner. */
  readonly strikesAll: boolean;
  /** The owner is healthy, and must keep the tenant. */
  readonly isHarmless?: boolean;
  readonly bouts: number;
  readonly boutMs: readonly [least: number, most: number];
}

const PATTERNS: Record<string, Pattern> = {
  owner: { strikesAll: false, bouts: 1, boutMs: [50_000, 70_000] },
  all: { strikesAll: true, bouts: 1, boutMs: [30_000, 50_000] },
  "all-flapping": { strikesAll: true, bouts: 3, boutMs: [3_000, 35_000] },
  flapping: { strikesAll: false, bouts: 4, boutMs: [3_000, 35_000] },
  blips: { strikesAll: false, isHarmless: true, bouts: 4, boutMs: [2_000, 5_000] },
};

/** Each fault in each pattern, by names such as hung-disk:owner. */
const CASES = Object.fromEntries([
  ...Object.entries(PARTIAL_FAULTS).flatMap(([name, fault]) =>
    Object.entries(PATTERNS).map(([suffix, pattern]) => [`${name}:${suffix}`, { fault, ...pattern }] as const),
  ),
  ["replica-uplinks", { ...PATTERNS.flapping, fault: loseOtherUplinks, isHarmless: true }] as const,
]);

export async function runUnfit(world: World, plan: Plan): Promise<void> {
  const random = stream("swarm");
  const [name, { fault, strikesAll, isHarmless, bouts, boutMs }] = random.pick(select(CASES, plan.faults));
  new SimulatedS3(world.history, world.network);
  const cluster = new Cluster(world, true);
  await startSite(world, cluster, 2);
  const changes = new OwnerChanges(world.history, cluster);
  const [holder, rival] = world.mounts.map((mount) => new Application(world, mount, `${mount.name}-locker`));
  const lock = await HOLDINGS.lock(holder, rival, "/default/lock");
  const writers = world.mounts.map((mount) => new SteadyWriter(world, mount));
  const apps = [holder, rival, ...writers.map(({ app }) => app)];
  const writing = Promise.all(writers.map((writer) => writer.work(PAUSE_MAX_MS + (strikesAll ? boutMs[1] : 0))));
  await sleep(random.integer(...WARM_UP_MS));

  const victims = cluster.nodes.filter(({ isServing }) => strikesAll || isServing);
  for (let bout = 0; bout < bouts; bout++) {
    const ms = random.integer(...boutMs);
    world.history.note("FAULT", `${name} strikes ${victims.map((node) => node.name).join(", ")} (${ms} ms)`);
    // While no node reaches the store, an upload fails after 25 s (docs/operate/OBJECT-STORES.md).
    if (strikesAll && fault === PARTIAL_FAULTS["no-store"]) for (const writer of writers) writer.mayFailUntilMs = scheduler.nowMs + ms;
    for (const node of victims) fault({ world, cluster, node, ms });
    await runPhase(world, apps, "the rival contends", Promise.all([forbidErrors(world, lock.contend()), sleep(ms)]));
    if (!strikesAll && !isHarmless && ms > PAUSE_MAX_MS && victims[0].isServing)
      world.history.find("an unfit owner stays", victims[0].name);
    await sleep(random.integer(...RESPITE_MS));
  }
  world.isEnding = true;
  await runPhase(world, apps, "applications finish", Promise.all([writing, forbidErrors(world, lock.finish())]));
  if (strikesAll) changes.checkAtMost(0, "an owner yields although no node is fit");
  else if (isHarmless) changes.checkAtMost(0, "a healthy owner is deposed");
  else changes.checkAtMost(1, "a tenant is passed back and forth");
  await runPhase(world, apps, "verification", Promise.all([writers[0].verify(rival), writers[1].verify(holder), changes.checkSettled()]));
}
