/** A node, and mounts behind a slow network, on which ranks.py runs while faults strike. */
import { join } from "node:path";
import { Chance, seedsOf } from "../../random/settings.ts";
import type { Account } from "../../support/account.ts";
import { TestCluster } from "../../support/cluster/test-cluster.ts";
import { Dialog, TestNode } from "../../support/harness.ts";
import { type JobMount, JobMounts, MOUNT_KINDS, type MountKind } from "../../support/mount/kinds.ts";
import { DelayRelay } from "../../support/node/delay-relay.ts";
import { type Fault, strike, untilRecovered } from "./faults.ts";

interface Job {
  /** One of MIXES in ranks.py. */
  readonly mix: "records" | "grid" | "queue" | "log" | "all" | "mapped" | "slots";
  /** Of each process. They continue until the faults are over. */
  readonly calls: number;
  readonly ranksPerMount?: number;
  readonly roundTripMs?: number;
  readonly faults?: readonly Fault[];
}

interface Setting {
  readonly kind: MountKind;
  readonly seed: number;
}

/** Each test runs once in each of these. */
export const SETTINGS: Setting[] = seedsOf("KISEKI_TEST_HISTORY_SEEDS").flatMap((seed) => MOUNT_KINDS.map((kind) => ({ kind, seed })));

export class Site {
  readonly chance: Chance;
  readonly #account: Account;
  readonly #node: TestNode;
  readonly #relay: DelayRelay | null;
  readonly #mounts: JobMount[] = [];
  #jobs = 0;

  private constructor(node: TestNode, relay: DelayRelay | null, account: Account, seed: number) {
    this.chance = new Chance(seed);
    this.#account = account;
    this.#node = node;
    this.#relay = relay;
  }

  static async start({ kind, seed }: Setting, mounts: number, args: string[] = []): Promise<Site> {
    const node = await TestNode.start();
    const relay = await DelayRelay.open(node.addr);
    const job = await JobMounts.prepare(kind, node);
    const site = new Site(node, relay, job.account, seed);
    while (site.#mounts.length < mounts) site.#mounts.push(await job.mount(relay.addr, args));
    return site;
  }

  /** A site without a slow network, whose node is the tenant's owner in a cluster. */
  static async startOnCluster({ kind, seed }: Setting, mounts: number): Promise<Site> {
    const cluster = await TestCluster.start({ names: ["a", "b"] });
    const job = await JobMounts.prepare(kind, cluster.node("a"));
    const first = await job.mount(cluster.addr);
    await cluster.untilHealthy();
    await cluster.pinTenants();
    const site = new Site(cluster.node(await cluster.owner()), null, job.account, seed);
    site.#mounts.push(first);
    while (site.#mounts.length < mounts) site.#mounts.push(await job.mount(cluster.addr));
    return site;
  }

  /** Runs a job on a new file. Resolves to the first violations of POSIX order, and the node's lines about mounts that it has cut off. */
  async violations({ mix, calls, ranksPerMount = 4, roundTripMs = 0, faults = [] }: Job): Promise<string[]> {
    const name = `${mix}-${++this.#jobs}`;
    const logStart = this.#node.log().length;
    const args = [this.chance.below(2 ** 31), mix, ranksPerMount, calls, ...this.#mounts.map(({ path }) => join(path, name))];
    const script = join(await this.#account.readable(import.meta.dir), "ranks.py");
    const [program, ...words] = [...this.#account.via, "python3", "-B", script, ...args.map(String)];
    const ranks = new Dialog(program, words);
    const ask = async (line: string): Promise<string> => {
      ranks.say(line);
      return (await ranks.line()) ?? Promise.reject(new Error(await ranks.end()));
    };
    if (this.#relay !== null) this.#relay.roundTripMs = roundTripMs;
    for (const fault of faults) {
      const victims = fault.startsWith("node") ? this.#mounts : [this.chance.pick(this.#mounts)];
      await ask("progress");
      await ask(`${fault === "mount-pause" ? "cut-off" : "disturb"} ${victims.map((mount) => this.#mounts.indexOf(mount)).join(" ")}`);
      await strike(fault, this.#node, victims[0]);
      await untilRecovered(this.#account, victims);
      for (const line of ["progress", "recovered", "progress"]) await ask(line);
    }
    const found: string[] = JSON.parse(await ask("check"));
    return found.length === 0
      ? []
      : [
          ...found,
          ...(this.#node
            .log()
            .slice(logStart)
            .match(/.*cut off.*/g) ?? []),
        ];
  }
}
