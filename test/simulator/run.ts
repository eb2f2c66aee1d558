/**
 * One run: the seed chooses mounts, workloads and faults. Then the faults stop, and the filesystem must recover and hold the right data.
 *
 * Half of the runs have a second namespace, and half of the nodes have chunk servers as child processes. In a quarter, most mounts use a
 * grant; in a quarter, the tenant and its namespaces have quotas that are never reached.
 *
 * Idle mounts must have no pinned or dirty cell, and ended mounts no reserved space.
 */
import { mkdirSync, rmSync } from "node:fs";
import type { Credentials } from "#client/crypto/credentials.ts";
import { newFileId } from "#client/crypto/file-id.ts";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { MIB } from "#common/protocol/limits.ts";
import type { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { tcpTls } from "#common/transport/tls/tcp-tls.ts";
import { SharedMemory } from "#ffi/libc/shared-memory.ts";
import { Application, CallError } from "./application.ts";
import { attempt, Missing } from "./checks.ts";
import { COMMON_FAULTS, injectFaults } from "./faults.ts";
import { type History, messageWithCauses } from "./history.ts";
import { orAbsent } from "./model.ts";
import { Mount } from "./mount.ts";
import { collectGarbage, grantAll } from "./operator.ts";
import { isUntouched, type Random, reseed, stream } from "./runtime/random.ts";
import { scheduler } from "./runtime/scheduler.ts";
import { sleep } from "./runtime/time.ts";
import type { Site } from "./site.ts";
import { SnapshotOperator } from "./snapshots.ts";
import { StoredState } from "./stored-state.ts";
import type { CreateTopology, Topology } from "./topology.ts";
import { WORKLOADS } from "./workloads/kinds.ts";
import { emptyTrash } from "./workloads/trash.ts";
import { empty, readTree } from "./workloads/trees.ts";
import type { Workload } from "./workloads/workload.ts";
import { RECONNECT_MS, type Snapshot, World } from "./world.ts";

const RECOVERED = ".kiseki/recovered";
/** Some ten times the longest run that ends. */
const EVENTS_MAX = 10_000_000;
/** Without faults, each phase of a run ends within this virtual time. */
const LIVENESS_MS = 600_000;
/** SPACE-1 promises a minute. */
const COLLECTION_MS = 90_000;
/** SPACE-2 keeps chunks for 10 minutes after a crash. */
const COLLECTION_AFTER_CRASH_MS = 720_000;
const POLL_MS = 15_000;
/** Enough for one writer to starve another. */
const CONTENDED_STEPS = 100;
/** One way. The longest stands for hundreds of mounts: a pass through a file's queue then takes seconds. */
const CROWD_DISTANCES_MS = [2, 20, 150];
/** Part of the runs in which an operator takes snapshots. */
const SNAPSHOT_CHANCE = 0.3;
/** The same for mounts with a grant, and for limits on the tenant and its namespaces. */
const GRANT_CHANCE = 0.25;
const LIMIT_CHANCE = 0.25;
const GENEROUS_LIMITS = { bytes: 8_192 * MIB, inodes: 100_000 };
/** For a cluster to choose its first owner. */
export const START_TIMEOUT_MS = 60_000;
/** Background work of a mount ends within this time. */
const IDLE_MS = 3_000;

/** How an application repeats its step. */
interface Habit {
  readonly burst: number;
  readonly paceMs: number;
  /** It works only during faults, so the others have exclusive leases and delegated locks when one strikes. */
  readonly isIntruder: boolean;
}

export interface Plan {
  readonly site: Site;
  readonly createTopology: CreateTopology;
  /** Instead of random workloads and faults. */
  readonly main: ((world: World, plan: Plan) => Promise<void>) | null;
  /** The names from which the seed chooses; null: all. */
  readonly workloads: readonly string[] | null;
  readonly faults: readonly string[] | null;
}

/** @throws RangeError for an unknown name */
export function select<T>(all: Readonly<Record<string, T>>, names: readonly string[] | null): [string, T][] {
  const unknown = names?.find((name) => !Object.hasOwn(all, name));
  if (unknown !== undefined) throw new RangeError(`${unknown}: give some of ${Object.keys(all).join(", ")}`);
  return Object.entries(all).filter(([name]) => names?.includes(name) ?? true);
}

/** Waits for a phase of a run. If it hangs, the run ends with a finding that lists the pending calls of `apps`. */
export async function runPhase(world: World, apps: readonly Application[], phase: string, work: Promise<unknown>): Promise<void> {
  world.history.note("simulator", phase);
  if (await Promise.race([work.then(() => true), sleep(LIVENESS_MS).then(() => false)])) return;
  const pending = apps.flatMap((app) => (app.pending === null ? [] : [`${app} ${app.pending}`]));
  throw new Stuck(`${phase}: ${pending.join("; ")}`);
}

async function freeBytes(client: NodeClient): Promise<number> {
  return (await client.call("statfs", { ns: "default" })).response.freeBytes;
}

class Run {
  readonly #plan: Plan;
  readonly #world: World;
  readonly #topology: Topology;
  readonly #random: Random = stream("swarm");
  readonly #missing: Missing;
  readonly #apps: Application[] = [];
  readonly #workloads: Workload[] = [];
  readonly #stored: StoredState;
  #snapshots: SnapshotOperator | null = null;
  #freeAtStart = 0;
  #isCrowded = false;

  constructor(world: World, plan: Plan) {
    this.#plan = plan;
    this.#world = world;
    this.#missing = new Missing(world);
    this.#topology = plan.createTopology(world);
    world.addresses = this.#topology.addresses;
    this.#stored = new StoredState(world, this.#topology);
    for (const disk of this.#topology.disks) disk.onUnlinked = (path) => this.#stored.checkDeletion(path, disk);
  }

  #app(mount: Mount, name: string): Application {
    const app = new Application(this.#world, mount, name);
    this.#apps.push(app);
    return app;
  }

  async #mount(name: string, options: Record<string, string>, credentials?: Credentials): Promise<Mount> {
    this.#world.history.note("simulator", `mount ${name} ${JSON.stringify(options)}${credentials?.grant ? " with a grant" : ""}`);
    const mount = new Mount(this.#world, name, options, credentials);
    await mount.start();
    return mount;
  }

  #within(phase: string, work: Promise<unknown>): Promise<void> {
    return runPhase(this.#world, this.#apps, phase, work);
  }

  /** Namespaces, and at times limits that are never reached. */
  async #setUpTenant(): Promise<void> {
    const [world, random] = [this.#world, this.#random];
    const isLimited = random.chance(LIMIT_CHANCE);
    const setUp = async (client: NodeClient): Promise<void> => {
      for (const name of world.namespaces.slice(1)) await client.call("namespaceCreate", { name });
      this.#freeAtStart = await freeBytes(client);
      if (!isLimited) return;
      await client.call("tenantLimit", GENEROUS_LIMITS);
      for (const ns of world.commonNamespaces) await client.call("namespaceLimit", { ns, ...GENEROUS_LIMITS });
    };
    await world.asOperator(setUp, { tls: world.site.operator, timeoutMs: START_TIMEOUT_MS });
  }

  async #setUp(): Promise<void> {
    const [world, random] = [this.#world, this.#random];
    const chosen = random.some(select(WORKLOADS, this.#plan.workloads), world.isContended ? 1 : random.pick([1, 1, 2, 3]));
    const crowded = chosen.find(([, { isCrowded }]) => isCrowded);
    const kinds = crowded === undefined ? chosen : [crowded];
    this.#isCrowded = crowded !== undefined;
    world.namespaces.push(...kinds.flatMap(([, { namespace }]) => namespace ?? []));
    await this.#topology.start();
    await this.#setUpTenant();
    const hasGrants = random.chance(GRANT_CHANCE) || this.#plan.faults?.includes("renewal");
    const crowdDistanceMs = this.#isCrowded ? random.pick(CROWD_DISTANCES_MS) : null;
    for (let i = 0, count = random.pick(this.#isCrowded ? [4, 6] : [1, 2, 2, 2, 2, 2, 3, 3, 3, 5]); i < count; i++) {
      if (crowdDistanceMs !== null) world.network.distanceMs.set(`m${i}`, crowdDistanceMs);
      else if (random.chance(0.3)) world.network.distanceMs.set(`m${i}`, random.pick([0.5, 1, 20]));
      const options = Object.assign(Mount.chooseOptions(random), ...kinds.map(([, { mountOptions }]) => mountOptions));
      world.mounts.push(await this.#mount(`m${i}`, options, hasGrants && random.chance(0.7) ? await grantAll(world) : undefined));
    }
    const app = this.#app(world.mounts[0], "setup");
    for (const [name, kind] of kinds) {
      const namespace = kind.namespace ?? random.pick(world.commonNamespaces);
      const directory = `/${namespace}/${name}`;
      await app.mkdir(directory);
      const workload = kind.create({ world, namespace, directory, random, missing: this.#missing });
      await workload.setUp?.(app);
      this.#workloads.push(workload);
    }
    await app.fsyncDirectory("/");
    const snapshotChance = kinds.some(([, { wantsSnapshots }]) => wantsSnapshots) ? 1 - SNAPSHOT_CHANCE : SNAPSHOT_CHANCE;
    if (random.chance(snapshotChance)) this.#snapshots = new SnapshotOperator(world, world.commonNamespaces);
  }

  /** An application makes `burst` steps at its own pace after each stir, and then ever fewer. */
  async #repeat(app: Application, step: Workload["steps"][number], { burst, paceMs, isIntruder }: Habit): Promise<void> {
    const world = this.#world;
    for (let steps = 0, { stirred } = world; !world.isEnding; steps++) {
      if (stirred !== world.stirred) [stirred, steps] = [world.stirred, 0];
      const pauseMs = steps < burst ? paceMs : Math.max(paceMs, 1_000) * 4 ** (steps - burst);
      await Promise.race([sleep(2 * app.random.fraction() * pauseMs), stirred.promise.then(() => sleep(app.random.fraction() * paceMs))]);
      if (!isIntruder || world.isDisturbed) await step(app);
    }
  }

  /** @returns whether any fault was injected */
  async #work(): Promise<boolean> {
    const [world, random] = [this.#world, this.#random];
    const { isContended } = world;
    const all = select({ ...COMMON_FAULTS, ...this.#topology.faults }, this.#plan.faults);
    const faults = isContended ? [] : random.some(all, random.pick([0, 1, 1, 1, 2, 2, 2, 3, 3, 4, all.length]));
    const running = this.#workloads.flatMap((workload, w) => {
      // The mount that created the files has exclusive leases on them.
      const first = random.chance(0.7) ? 0 : random.integer(0, world.mounts.length - 1);
      const paceMs = this.#isCrowded ? 1 : random.pick([0.1, 5, 100, 1_000]);
      const hasIntruders = !this.#isCrowded && faults.length > 0 && random.chance(0.6);
      return workload.steps.map(async (step, i) => {
        const app = this.#app(world.mounts[(first + i) % world.mounts.length], `${"abc"[w]}${i}`);
        const burst = this.#isCrowded ? 1 : isContended ? CONTENDED_STEPS : random.integer(1, faults.length > 0 ? 3 : 15);
        await this.#repeat(app, step, { burst, paceMs: isContended ? 0 : paceMs, isIntruder: hasIntruders && i > 0 });
        await workload.finish?.(app);
      });
    });
    if (this.#snapshots !== null) running.push(this.#snapshots.work(this.#app(world.mounts[0], "witness")));
    const finished = Promise.all(running);
    if (faults.length > 0)
      await Promise.race([finished, injectFaults(world, faults, random.integer(1, 8), random.pick([100, 3_000, 60_000]))]);
    await sleep(random.pick([1_000, 10_000, 60_000]));
    world.isEnding = true;
    world.stir();
    await this.#within("applications finish", finished);
    return faults.length > 0;
  }

  /** As `kiseki umount` does. The first fsync may report an earlier loss; then the mount must work. */
  async #flush(mount: Mount): Promise<void> {
    const app = this.#app(mount, "flush");
    await attempt(app, () => app.fsyncDirectory("/"), { mayConflict: true });
    await app.writeFile(`/default/probe-${mount.name}`, "probe", { fsync: true });
    await app.fsyncDirectory("/");
  }

  async #verify(): Promise<void> {
    const world = this.#world;
    const app = this.#app(await this.#mount("new", {}), "verify");
    world.isOver = true;
    this.#stored.checkReferences();
    for (const workload of this.#workloads) await workload.verify(app);
    const recovered: string[] = [];
    for (const ns of world.namespaces) recovered.push(...((await readTree(app, `/${ns}/${RECOVERED}`).catch(orAbsent)) ?? []));
    this.#missing.verify(recovered);
    for (const ns of world.namespaces) {
      await empty(app, `/${ns}/${RECOVERED}`);
      await empty(app, `/${ns}`);
      await emptyTrash(app, ns);
    }
    await app.fsyncDirectory("/");
    await app.mount.unmount();
  }

  /** NODE-7: usage settles between its bounds. After a fault, a shared chunk can stay uncounted until a sweep. */
  async #checkUsage(hadFaults: boolean): Promise<void> {
    await this.#world.asOperator(async (client) => {
      for (let waitedMs = 0; ; waitedMs += POLL_MS) {
        const { bytes } = (await client.call("tenantLimit", {})).response.used;
        const bounds = this.#stored.usageBounds();
        if (bounds === null || (bytes <= bounds.most && (hadFaults || bytes >= bounds.least))) return;
        if (waitedMs >= COLLECTION_MS) return this.#world.history.find("usage is wrong", JSON.stringify({ bytes, ...bounds }));
        await sleep(POLL_MS);
      }
    });
  }

  /** Once all mounts have ended, only stored data uses space. */
  async #checkSpace(): Promise<void> {
    await this.#world.asOperator(async (client) => {
      const { limits, used } = (await client.call("tenantLimit", {})).response;
      const expected = Math.min(this.#freeAtStart, (limits.bytes ?? Number.POSITIVE_INFINITY) - used.bytes);
      const free = await freeBytes(client);
      if (free < expected) this.#world.history.find("reserved space leaks", `${free} bytes are free, expected ${expected}`);
    });
  }

  async #isCollected(withinMs: number): Promise<boolean> {
    for (let waitedMs = 0; this.#stored.chunks().some((chunk) => !this.#world.wiretap.mayStayHeld(chunk)); waitedMs += POLL_MS) {
      if (waitedMs >= withinMs) return false;
      await sleep(POLL_MS);
    }
    return true;
  }

  /** SPACE-1, SPACE-2, SPACE-5: the namespace is empty now. After faults, a mount may hold chunks until it ends, and some are left to a sweep. */
  async #checkChunks(hadFaults: boolean): Promise<void> {
    const world = this.#world;
    const leak = (rule: string): void => world.history.find(rule, `${this.#stored.chunks().length} chunks in an empty namespace`);
    if (!hadFaults && !(await this.#isCollected(COLLECTION_MS))) leak("chunks are not collected");
    await sleep(IDLE_MS);
    this.#stored.checkReferences();
    for (const mount of world.mounts) mount.checkIdle();
    await this.#within("unmount", Promise.all(world.mounts.map((mount) => mount.unmount())));
    await this.#checkSpace();
    await this.#checkUsage(hadFaults);
    if (this.#stored.chunks().length === 0 || !this.#random.chance(0.3)) return;
    await world.endOperatorSessions();
    await sleep(COLLECTION_AFTER_CRASH_MS);
    const isSwept = await world.asOperator(collectGarbage).then(
      () => true,
      (error: unknown) => {
        // Uploads that a crash made the node forget can be most of a tenant this small. The sweep then waits for the operator.
        if (hadFaults && messageWithCauses(error).startsWith("a sweep has stopped")) return false;
        throw error;
      },
    );
    if (isSwept && this.#stored.chunks().length > 0) leak("chunks outlast kiseki gc");
  }

  async main(): Promise<void> {
    await this.#within("set-up", this.#setUp());
    const hadFaults = await this.#work();
    await sleep(RECONNECT_MS);
    await this.#within("flush", Promise.all(this.#world.mounts.map((mount) => this.#flush(mount))));
    await this.#checkUsage(hadFaults);
    await this.#within("verification", this.#verify());
    const mountSnapshot = async ({ ns, name }: Snapshot) =>
      this.#app(await this.#mount(`of-${name}`, { namespace: ns, snapshot: name }), "verify");
    if (this.#snapshots !== null) await this.#within("snapshots", this.#snapshots.verifyAndDelete(mountSnapshot, this.#workloads));
    await this.#checkChunks(hadFaults);
  }
}

class Stuck extends Error {}

/** Shared memory lives as long as the process that mapped it. */
const [create, map] = [SharedMemory.create, SharedMemory.map];
function closedAtExit(memory: SharedMemory): SharedMemory {
  scheduler.current.atExit(() => memory.close());
  return memory;
}
SharedMemory.create = (name, length) => closedAtExit(create(name, length));
SharedMemory.map = (fd, length) => closedAtExit(map(fd, length));

/** `directory` must not exist; it is deleted afterwards. */
export async function runSeed(seed: number, plan: Plan, directory: string): Promise<History> {
  reseed(seed);
  // The product's pool of random file ids outlives a run, and file ids decide the order of names: it is refilled from this seed.
  while (isUntouched()) newFileId();
  mkdirSync(directory, { mode: 0o700 });
  const world = new World(plan.site, directory);
  const { history, network } = world;
  Object.assign(tcpTls, { listen: network.listen.bind(network), connect: network.connect.bind(network) });
  logViolationsTo((found) => history.find("an invariant is violated", JSON.stringify(found)));
  scheduler.onUncaught = (error) => history.find("uncaught error", (error instanceof Error && error.stack) || String(error));
  const main = () =>
    (plan.main?.(world, plan) ?? new Run(world, plan).main()).catch((error: unknown) => {
      if (error instanceof Stuck) history.find("calls hang after the faults have stopped", error.message);
      else if (error instanceof CallError) history.find(`${error.code} from ${error.call} after the faults have stopped`, error.message);
      else history.find("the run fails", (error instanceof Error && error.stack) || messageWithCauses(error));
    });
  await scheduler.simulate(main, EVENTS_MAX).catch((error: unknown) => history.find("livelock", messageWithCauses(error)));
  rmSync(directory, { recursive: true });
  return history;
}
