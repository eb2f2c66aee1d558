/** A node or a cluster with three mounts, on which rounds are played while faults strike. */
import { Chance } from "../../random/settings.ts";
import type { Account } from "../../support/account.ts";
import { TestCluster } from "../../support/cluster/test-cluster.ts";
import { TestNode } from "../../support/harness.ts";
import { type JobMount, JobMounts, type MountKind } from "../../support/mount/kinds.ts";
import { DelayRelay } from "../../support/node/delay-relay.ts";
import { type Fault, strike, untilRecovered } from "../history/faults.ts";
import { Callers } from "./callers.ts";
import { ALL_PROFILES, MOUNTS, type Profile } from "./profiles.ts";
import { ENTRY_TIMEOUT_MS, type Played, Rounds } from "./rounds.ts";
import { GOES_ON } from "./settings.ts";
import { SlowNotifier } from "./slow-notifier.ts";

export interface Job {
  /** With "each", the rounds go through all profiles in turn. */
  readonly profile: Profile | "each";
  readonly kind: MountKind;
  readonly seed: number;
  /** Before the first fault, and after each. */
  readonly rounds: number;
  readonly hasTrash?: boolean;
  readonly notificationDelayMs?: number;
  /** Only without a failover, which needs a cluster. */
  readonly roundTripMs?: number;
  readonly faults?: readonly (Fault | "failover")[];
}

/** A fault strikes this long after a round's start at most, which is usually among its calls. */
const STRIKE_MAX_MS = 200;

async function mountAll(job: JobMounts, server: TestNode | TestCluster, { hasTrash, roundTripMs }: Job): Promise<JobMount[]> {
  const relay = roundTripMs ? Object.assign(await DelayRelay.open(server.addr), { roundTripMs }) : null;
  const args = hasTrash ? ["-o", "trash_days=7"] : [];
  return await Promise.all(Array.from({ length: MOUNTS }, () => job.mount((relay ?? server).addr, args)));
}

class Site {
  readonly #job: Job;
  readonly #server: TestNode | TestCluster;
  readonly #mounts: readonly JobMount[];
  readonly #account: Account;
  readonly #rounds: Rounds;
  readonly #notifier: SlowNotifier | null;
  readonly #chance: Chance;
  #index = 0;

  constructor(job: Job, server: TestNode | TestCluster, mounts: readonly JobMount[], callers: Callers) {
    this.#job = job;
    this.#server = server;
    this.#mounts = mounts;
    this.#account = callers.account;
    const paths = mounts.map(({ path }) => path);
    this.#rounds = new Rounds(callers, paths, { hasTrash: job.hasTrash, hidesStacks: job.kind !== "root" });
    this.#notifier = job.notificationDelayMs ? new SlowNotifier(job.notificationDelayMs) : null;
    this.#chance = new Chance(job.seed);
  }

  async violations(): Promise<string[]> {
    await this.#playCalmly();
    for (const fault of this.#job.faults ?? []) {
      if (!this.#isOver) await this.#playDuring(fault);
      await this.#playCalmly();
    }
    const { violations, counts } = this.#rounds;
    console.log(`${this.#job.kind}, ${this.#job.profile}, seed ${this.#job.seed}: ${JSON.stringify(counts)}`);
    if (this.#notifier?.hasDelayed === false && !this.#isOver) violations.push("no notification was delayed");
    if (counts.undecided > counts.rounds / 10) violations.push("the search for an order was given up too often");
    return violations;
  }

  get #isOver(): boolean {
    return this.#rounds.hasHung || (this.#rounds.violations.length > 0 && !GOES_ON);
  }

  #logs(): string[] {
    const nodes = this.#server instanceof TestCluster ? [...this.#server.nodes.values()] : [this.#server];
    return nodes.map((node) => node.log());
  }

  /** Notes each client that a node cuts off meanwhile. The harness would overlook that after a fault. */
  async #withoutCutOff(work: () => Promise<void>): Promise<void> {
    const before = this.#logs();
    await work();
    for (const [index, log] of this.#logs().entries())
      for (const line of log.slice(before[index].length).match(/.*cut off a client.*/g) ?? []) this.#rounds.violations.push(line);
  }

  #play(isInFault: boolean): Promise<Played> {
    const { profile, seed } = this.#job;
    const index = this.#index++;
    return this.#rounds.play(profile === "each" ? ALL_PROFILES[index % ALL_PROFILES.length] : profile, seed, index, isInFault);
  }

  #playCalmly(): Promise<void> {
    return this.#withoutCutOff(async () => {
      for (let round = 0; round < this.#job.rounds && !this.#isOver; round++) {
        for (const mount of this.#mounts) await this.#notifier?.attach(mount);
        await this.#rounds.judge(await this.#play(false));
      }
    });
  }

  /** Plays rounds until the mounts have recovered from the fault. */
  async #playDuring(fault: Fault | "failover"): Promise<void> {
    const victims = fault.startsWith("mount") ? [this.#chance.below(MOUNTS)] : [...this.#mounts.keys()];
    const played: Played[] = [];
    let isRecovered = false;
    const disturb = async (): Promise<void> => {
      await Bun.sleep(this.#chance.below(STRIKE_MAX_MS));
      await this.#strike(fault, this.#mounts[victims[0]]);
      await untilRecovered(
        this.#account,
        victims.map((victim) => this.#mounts[victim]),
      );
      isRecovered = true;
    };
    const play = async (): Promise<void> => {
      while (!isRecovered && played.at(-1)?.outcome.isComplete !== false) played.push(await this.#play(true));
    };
    await Promise.all([disturb(), play()]);
    // CRASH-2: the names that a killed process gave to its kernel have to time out.
    if (fault === "mount-kill") await Bun.sleep(ENTRY_TIMEOUT_MS);
    // SHARE-2 has no exception for a live upgrade.
    const disturbed = fault === "mount-replace" ? [] : victims;
    const restarted = fault.startsWith("mount") ? victims[0] : undefined;
    for (const round of played) await this.#rounds.judge(round, { disturbed, restarted });
  }

  async #strike(fault: Fault | "failover", mount: JobMount): Promise<void> {
    const server = this.#server;
    const owner = server instanceof TestCluster ? server.node(await server.owner()) : server;
    if (fault === "failover") await owner.kill();
    else await strike(fault, owner, mount);
  }
}

/** Runs a job on a new site. Resolves to its violations, as text. */
export async function violationsOf(job: Job): Promise<string> {
  const server = job.faults?.includes("failover") ? await TestCluster.start() : await TestNode.start();
  const jobMounts = await JobMounts.prepare(job.kind, server instanceof TestCluster ? server.node("a") : server);
  const mounts = await mountAll(jobMounts, server, job);
  if (server instanceof TestCluster) await server.untilHealthy();
  return (await new Site(job, server, mounts, await Callers.start(jobMounts.account)).violations()).join("\n\n");
}
