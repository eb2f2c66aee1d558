/** A node, and mounts behind a slow network, on which ranks.py runs while faults strike. */
import { join } from "node:path";
import { Chance, SEED } from "../../random/settings.ts";
import { Dialog, runOk, TestMount, TestNode } from "../../support/harness.ts";
import { DelayRelay } from "../../support/node/delay-relay.ts";
import { type Fault, strike } from "./faults.ts";

interface Job {
  /** One of MIXES in ranks.py. */
  readonly mix: "records" | "grid" | "queue" | "log" | "all";
  /** Of each process. They continue until the faults are over. */
  readonly calls: number;
  readonly ranksPerMount?: number;
  readonly roundTripMs?: number;
  readonly faults?: readonly Fault[];
}

export class Site {
  readonly chance = new Chance(SEED);
  readonly #node: TestNode;
  readonly #relay: DelayRelay;
  readonly #mounts: TestMount[] = [];
  #jobs = 0;

  private constructor(node: TestNode, relay: DelayRelay) {
    this.#node = node;
    this.#relay = relay;
  }

  static async start(mounts: number, args: string[] = []): Promise<Site> {
    const node = await TestNode.start();
    const relay = await DelayRelay.open(node.addr);
    const site = new Site(node, relay);
    const distant = { addr: relay.addr, credentials: (tenant: string) => node.credentials(tenant) };
    while (site.#mounts.length < mounts) site.#mounts.push(await TestMount.mount(distant, { args }));
    return site;
  }

  /** Runs a job on a new file. Resolves to the first violations of POSIX order, and the node's lines about mounts that it has cut off. */
  async violations({ mix, calls, ranksPerMount = 4, roundTripMs = 0, faults = [] }: Job): Promise<string[]> {
    const name = `${mix}-${++this.#jobs}`;
    const logStart = this.#node.log().length;
    const args = [this.chance.below(2 ** 31), mix, ranksPerMount, calls, ...this.#mounts.map(({ path }) => join(path, name))];
    const ranks = new Dialog("python3", ["-B", join(import.meta.dir, "ranks.py"), ...args.map(String)]);
    const ask = async (line: string): Promise<string> => {
      ranks.say(line);
      return (await ranks.line()) ?? Promise.reject(new Error(await ranks.end()));
    };
    this.#relay.roundTripMs = roundTripMs;
    for (const fault of faults) {
      const victims = fault.startsWith("node") ? this.#mounts : [this.chance.pick(this.#mounts)];
      await ask("progress");
      await ask(`disturb ${victims.map((mount) => this.#mounts.indexOf(mount)).join(" ")}`);
      await strike(fault, this.#node, victims[0]);
      // Each of these needs the node.
      await Promise.all(victims.map(({ path }) => runOk("sh", ["-ec", 'sync "$(mktemp -p "$0")"', path])));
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
