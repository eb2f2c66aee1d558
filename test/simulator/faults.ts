/** The faults of mounts and of the network, an operator's commands, and the schedule on which they strike. */
import type { Mount } from "./mount.ts";
import { collectGarbage, grantAll, revoke, rewrite, rotateKey, unlessRefused } from "./operator.ts";
import { type Random, stream } from "./runtime/random.ts";
import { sleep } from "./runtime/time.ts";
import type { World } from "./world.ts";

/**
 * Resolves when the fault is over. `mount` and `ms` are the victim and the duration, for a fault that needs them.
 * With `strikesOwner`, a fault of a cluster never chooses a replica.
 */
export type Fault = (strike: { world: World; random: Random; mount: Mount; ms: number; strikesOwner?: boolean }) => Promise<void>;

/** Ranges of durations, in ms: below a lease, around it, around the request and session timeouts, beyond max_disconnect_seconds, and hours. */
const DURATIONS = [
  { range: [1, 900], weight: 100 },
  { range: [3_000, 20_000], weight: 150 },
  { range: [25_000, 150_000], weight: 135 },
  { range: [280_000, 500_000], weight: 24 },
  { range: [3_600_000, 10_000_000], weight: 1 },
].flatMap(({ range, weight }) => Array<number[]>(weight).fill(range));
/** A fault waits at most this long for the call that it aims at. */
const AIM_MS = 3_000;
const AIMED_CALLS = ["close", "fsync", "write", "lock", "rename", "truncate", "mkdir", "open", "copy", "unlink"];

const renewing = new WeakSet<Mount>();

/** A mount gets a new grant, and its old one is revoked. It must keep its session, with its locks and open files. */
const renewal: Fault = async ({ world, mount: aimed }) => {
  // A workload's own mount has a grant of another scope, and may end before it has taken the new one.
  const mount = [aimed, ...world.mounts].find((each) => world.mounts.includes(each) && each.hasGrant && !renewing.has(each));
  if (mount === undefined) return;
  renewing.add(mount);
  const next = await unlessRefused(world, grantAll(world));
  if (next !== null) await unlessRefused(world, revoke(world, await mount.renew(next)));
  renewing.delete(mount);
};

export const COMMON_FAULTS: Record<string, Fault> = {
  partition: ({ world, mount, ms }) => {
    world.network.isolate(mount.name, ms);
    return world.disturb(mount, () => sleep(ms));
  },
  "delayed-requests": ({ world, mount, ms }) => {
    world.network.block([mount.name, "*"], ms);
    return world.disturb(mount, () => sleep(ms));
  },
  "delayed-responses": ({ world, mount, ms }) => {
    world.network.block(["*", mount.name], ms);
    return world.disturb(mount, () => sleep(ms));
  },
  "lost-responses": ({ world, mount, ms, random }) =>
    world.disturb(mount, async () => {
      const oneWayMs = Math.min(ms, random.pick([1, 20, 1_500, 1_500]));
      world.network.block(["*", mount.name], oneWayMs);
      await sleep(oneWayMs);
      world.network.isolate(mount.name, ms);
      world.network.reset(mount.name);
      await sleep(ms);
    }),
  reset: ({ world, mount }) => world.disturb(mount, async () => world.network.reset(mount.name)),
  "mount-freeze": ({ world, mount, ms }) => world.disturb(mount, () => mount.freeze(ms)),
  "mount-kill": ({ world, mount, random }) => world.disturb(mount, () => mount.kill(random.scale(1, 500))),
  "key-rotation": async ({ world }) => void (await unlessRefused(world, rotateKey(world))),
  rewrite: async ({ world, random, ms }) => void (await unlessRefused(world, rewrite(world, random, ms))),
  renewal,
  gc: async ({ world }) => void (await unlessRefused(world, world.asOperator(collectGarbage))),
};

/** Waits until an application makes or finishes a call of some kind: faults do most harm then. @returns its mount */
async function aim(world: World, random: Random, fault: string): Promise<Mount> {
  const wanted = fault === "power-loss" && random.chance(0.6) ? ["fsync"] : random.some(AIMED_CALLS, 3);
  const { promise, resolve } = Promise.withResolvers<Mount>();
  const listener = (mount: Mount, call: string): void => {
    if (wanted.some((name) => call.startsWith(name)) && random.chance(0.35)) resolve(mount);
  };
  world.onCall.add(listener);
  const mount = await Promise.race([promise, sleep(AIM_MS).then(() => random.pick(world.mounts))]);
  world.onCall.delete(listener);
  await sleep(random.scale(0.01, random.pick([1, 1, 1_000])));
  return mount;
}

/** Injects `count` faults, some of them overlapping. Resolves when all are over. */
export async function injectFaults(
  world: World,
  faults: readonly (readonly [string, Fault])[],
  count: number,
  pauseMs: number,
): Promise<void> {
  const random = stream("faults");
  const active: Promise<void>[] = [];
  for (let i = 0; i < count; i++) {
    await sleep(random.fraction() * pauseMs);
    world.stir();
    const [name, fault] = random.pick(faults);
    const mount = await aim(world, random, name);
    const [least, most] = random.pick(DURATIONS);
    const ms = Math.round(random.scale(least, most));
    world.history.note("FAULT", `#${i} ${name} (${mount.name}, ${ms} ms)`);
    world.faultNames.add(name);
    const over = fault({ world, random, mount, ms }).then(
      () => world.history.note("FAULT", `#${i} ${name} is over`),
      (error) => world.history.find(`no recovery from ${name}`, String(error)),
    );
    if (random.chance(0.3)) world.stir();
    active.push(over.then(() => world.stir()));
    if (random.chance(0.6)) await over;
  }
  await Promise.all(active);
}
