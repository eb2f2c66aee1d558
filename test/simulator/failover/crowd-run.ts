/** One run in which all mounts lose their node at once, and return one by one. Each keeps trying, so none may lose any of its holdings. */
import { Application } from "../application.ts";
import type { Fault } from "../faults.ts";
import { type Plan, runPhase, select } from "../run.ts";
import { stream } from "../runtime/random.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import type { World } from "../world.ts";
import { HOLDINGS, type Holding } from "./holdings.ts";
import { admitSlowly } from "./slow-admission.ts";
import { forbidErrors, startSite } from "./steps.ts";

/** The large crowds take 30 to 60 s to return, far longer than any grace period. The small one is spread only by its back-off. */
const CROWDS = [
  { mounts: 4, admissionMs: 0 },
  { mounts: 24, admissionMs: 1_300 },
  { mounts: 36, admissionMs: 900 },
  { mounts: 36, admissionMs: 1_700 },
];
/** The time that a message waits for a busy node's thread. */
const QUEUEING_MS = [0, 5, 50];
/** A fault outlasts the mounts' leases of 5 s. */
const FAULT_MS = [5_000, 15_000] as const;
/** In this part of the runs, the owner is killed during the recovery, and all mounts queue again. */
const RELAPSE_CHANCE = 0.3;
/** Short against the time between two admissions. */
const POLL_MS = 200;
/** Longer than the grace period of 15 s, at whose end the node drops all state that was not reclaimed. */
const AFTERMATH_MS = 20_000;

/** The nodes keep running, but no mount reaches any of them. A connection that survives needs no new admission. */
const linkFlap: Fault = async ({ world, random, ms }) => {
  const breaksConnections = random.chance(0.5);
  for (const { name } of world.mounts) {
    world.network.isolate(name, ms);
    if (breaksConnections) world.network.reset(name);
  }
  await sleep(ms);
};

interface Contest {
  readonly holder: Application;
  readonly rival: Application;
  readonly holding: Holding;
}

/** Gives each mount one holding, whose rival is on the next mount. */
async function acquireAll(world: World, plan: Plan): Promise<Contest[]> {
  const kinds = select(HOLDINGS, plan.workloads);
  const contests: Contest[] = [];
  for (const [i, mount] of world.mounts.entries()) {
    const [name, acquire] = kinds[i % kinds.length];
    const holder = new Application(world, mount, `holder${i}`);
    const rival = new Application(world, world.mounts[(i + 1) % world.mounts.length], `rival${i}`);
    contests.push({ holder, rival, holding: await acquire(holder, rival, `/default/${name}${i}`) });
  }
  return contests;
}

/** A disconnected mount may serve its cache (OUTAGE-1), so the rival waits until its mount has a new connection, or a lease after the fault. */
async function contendOnReturn({ rival, holding }: Contest, faultMs: number): Promise<void> {
  const { mount } = rival;
  const [connections, faultEndMs] = [mount.connections, scheduler.nowMs + faultMs];
  while (mount.connections === connections && !(scheduler.nowMs > faultEndMs && mount.hasLease)) await sleep(POLL_MS);
  await holding.contend();
}

export async function runCrowd(world: World, plan: Plan): Promise<void> {
  const random = stream("swarm");
  const topology = plan.createTopology(world);
  const faults = { "node-kill": topology.faults["node-kill"], "node-restart": topology.faults["node-restart"], "link-flap": linkFlap };
  const [name, fault] = random.pick(select(faults, plan.faults));
  const [crowd, queueingMs, ms] = [random.pick(CROWDS), random.pick(QUEUEING_MS), random.integer(...FAULT_MS)];
  await startSite(world, topology, crowd.mounts);
  const contests = await acquireAll(world, plan);
  const apps = contests.flatMap(({ holder, rival }) => [holder, rival]);
  const forAll = (phase: string, step: (contest: Contest) => Promise<void>): Promise<void> =>
    runPhase(world, apps, phase, Promise.all(contests.map((contest) => forbidErrors(world, step(contest)))));

  await forAll("holders buffer", async ({ holding }) => await holding.buffer?.());
  world.history.note("FAULT", `${name} (${ms} ms) ${JSON.stringify({ ...crowd, queueingMs })}`);
  admitSlowly(world, crowd.admissionMs);
  for (const mount of world.mounts) world.network.distanceMs.set(mount.name, queueingMs);
  const contending = forAll("rivals contend", (contest) => contendOnReturn(contest, ms));
  const strike = { world, random, ms, mount: world.mounts[0], strikesOwner: true };
  await fault(strike);
  if (random.chance(RELAPSE_CHANCE)) {
    await sleep(random.integer(0, (crowd.mounts * crowd.admissionMs) / 2));
    world.history.note("FAULT", `node-kill during the recovery (${ms} ms)`);
    admitSlowly(world, crowd.admissionMs);
    await faults["node-kill"](strike);
  }
  await contending;
  await sleep(AFTERMATH_MS);
  await forAll("holders finish", ({ holding }) => holding.finish());
}
