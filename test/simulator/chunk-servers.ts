/** The chunk servers of nodes, each in a simulated process of its own, and the faults that strike them. */
import type { Channel } from "#node/serving/child-servers/channel.ts";
import { ChildServer } from "#node/serving/child-servers/child-server.ts";
import type { ChildServerOptions } from "#node/serving/child-servers/child-servers.ts";
import type { StartedServer } from "#node/serving/child-servers/supervised-server.ts";
import type { Fault } from "./faults.ts";
import { partOf } from "./network.ts";
import type { Disk } from "./runtime/disk.ts";
import { type Random, stream } from "./runtime/random.ts";
import { SimProcess, scheduler } from "./runtime/scheduler.ts";
import { sleep } from "./runtime/time.ts";
import type { World } from "./world.ts";

const FIRST_PORT = 7100;
/** Of a message between two processes of one machine. */
const MESSAGE_MS = 0.05;
/** Servers of one node. With none, the node's own process serves its chunks. */
const COUNTS = [0, 0, 1, 2];

export class ChunkServers {
  readonly #world: World;
  readonly #running = new Set<SimProcess>();

  constructor(world: World) {
    this.#world = world;
  }

  /** Chooses a node's number of servers, and returns its options for every start. */
  forNode(host: string, disk: Disk): { chunkServers?: ChildServerOptions } {
    const ports = Array.from({ length: stream("chunk servers").pick(COUNTS) }, (_, index) => FIRST_PORT + index);
    this.#world.chunkPorts.push(...ports.map((port) => `${host}:${port}`));
    if (ports.length === 0) return {};
    return { chunkServers: { ports, isRequired: false, start: (index) => this.#start(partOf(host, index), disk) } };
  }

  #start(name: string, disk: Disk): StartedServer {
    const parent = scheduler.current;
    const child = new SimProcess(name);
    disk.share(child);
    const subscribers = new Map<SimProcess, (message: unknown) => void>();
    const end = (own: SimProcess, other: SimProcess): Channel => ({
      send: (message) => {
        const clone = structuredClone(message);
        other.post(MESSAGE_MS, () => subscribers.get(other)?.(clone));
      },
      subscribe: (onMessage) => void subscribers.set(own, onMessage),
    });
    child.post(0, () => new ChildServer(this.#world.network, end(child, parent)));
    const exited = Promise.withResolvers<string>();
    const unbind = parent.atExit(() => child.kill());
    this.#running.add(child);
    child.atExit(() => {
      unbind();
      this.#running.delete(child);
      parent.post(MESSAGE_MS, () => exited.resolve("was killed"));
    });
    return { pid: 1, channel: end(parent, child), exited: exited.promise, kill: () => child.kill() };
  }

  /** Strikes one server, or all. No mount counts as disturbed, so the fault excuses neither an error nor a stale read. */
  #fault(strike: (server: SimProcess, ms: number, random: Random) => void | Promise<void>): Fault {
    return async ({ world, random, ms }) => {
      const running = [...this.#running];
      if (running.length === 0) return;
      const victims = random.chance(0.3) ? running : [random.pick(running)];
      world.history.note("FAULT", `strikes ${victims.map(({ name }) => name).join(", ")}`);
      await Promise.all(victims.map((server) => strike(server, ms, random)));
    };
  }

  readonly faults: Record<string, Fault> = {
    "server-kill": this.#fault((server) => server.kill()),
    "server-freeze": this.#fault(async (server, ms) => {
      server.freeze();
      await sleep(ms);
      server.thaw();
    }),
    // Its node still reaches it, and so keeps it listed.
    "server-partition": this.#fault(async ({ host }, ms, random) => {
      const routes: [string, string][] = [
        [host, "*"],
        ["*", host],
      ];
      for (const route of random.some(routes, random.integer(1, 2))) this.#world.network.block(route, ms);
      await sleep(ms);
    }),
  };
}
