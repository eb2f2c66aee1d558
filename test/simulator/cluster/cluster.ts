/** Three real storage nodes on the model of etcd, with a shared directory or S3 for chunks, and the faults that strike them. */

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { readCluster } from "#common/pki/cluster.ts";
import { INSTANCE_ID_BYTES } from "#common/protocol/limits.ts";
import { type ClusterFile, prefixOf } from "#node/cluster/cluster-file.ts";
import { endOfPrefix } from "#node/cluster/etcd/messages.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import type { StorageNode } from "#node/storage-node.ts";
import { ChunkServers } from "../chunk-servers.ts";
import type { Fault } from "../faults.ts";
import type { Disk } from "../runtime/disk.ts";
import { type Random, stream } from "../runtime/random.ts";
import { scheduler } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import { S3_CHUNKS } from "../store/simulated-s3.ts";
import type { Topology } from "../topology.ts";
import { EVERY_MOUNT, type World } from "../world.ts";
import { ETCD_VERSIONS } from "./etcd/versions.ts";
import { ETCD_HOST, MEMBERS, SimulatedEtcd, WATCH_HOST } from "./simulated-etcd.ts";
import { type Running, SimulatedNode } from "./simulated-node.ts";

const NAMES = ["n0", "n1", "n2"];
const POLL_MS = 250;
const LATE_POLL_MS = 10;
/** A mount gives up a silent node after 5 s (CLUSTER-2). */
const SILENCE_MS = 6_000;
/** Within this time a single fault must end in a failover. CLUSTER-2 promises less, but a simulated disk may be slow. */
const FAILOVER_MS = 20_000;
/** A node with an empty disk has its copies once an owner has served for this long: it looks for missing ones every 2 s. */
const REFILL_MS = 4_000;

/** Strikes a node for `ms`, and resolves when the node is back. */
type NodeFault = (node: SimulatedNode, ms: number, random: Random) => Promise<void>;

export class Cluster implements Topology {
  readonly addresses: readonly string[];
  readonly faults: Record<string, Fault>;
  readonly nodes: readonly SimulatedNode[];
  /** Called just before etcd records a node's claim of a tenant. */
  onClaim: (tenant: string, node: string) => void = () => {};
  /** Called just before etcd records another list of the tenant's keys. */
  onKeyChange: () => void = () => {};
  readonly #world: World;
  readonly #file: ClusterFile;
  readonly #etcd: SimulatedEtcd;
  /** Faults of the cluster that are not over, and since when at most one has been. */
  #active = 0;
  #singleSinceMs = 0;
  /** The node that has lost its disk, and for how long an owner has served since that node is back, up to REFILL_MS. */
  #emptied: SimulatedNode | null = null;
  #refilledMs = 0;

  constructor(world: World, isOnS3 = false) {
    const random = stream("topology");
    this.#world = world;
    this.#etcd = new SimulatedEtcd(world.network, random.pick(ETCD_VERSIONS));
    this.#file = {
      version: 1,
      ...readCluster(world.site.pkiDirectory),
      instance: "01".repeat(INSTANCE_ID_BYTES),
      etcd: { endpoints: this.#etcd.endpoints },
      chunks: isOnS3 ? S3_CHUNKS : join(world.directory, "chunks"),
      replicas: random.pick([2, 3, 3]),
      leaseSeconds: 2,
    };
    if (!isOnS3) mkdirSync(this.#file.chunks);
    world.network.distanceMs.set(ETCD_HOST, random.pick([0, 2, 20]));
    const gcGraceMs = random.pick([2_000, 30_000]);
    const servers = new ChunkServers(world);
    this.faults = { ...this.#ownFaults, ...servers.faults };
    this.nodes = NAMES.map((name) => new SimulatedNode(world, name, this.#file, gcGraceMs, servers));
    this.addresses = this.nodes.map(({ address }) => address);
    world.chunkPorts.push(...this.addresses);
    this.#etcd.onPut = (host, key) => {
      const owners = prefixOf(this.#file) + Key.owner.below();
      if (key.startsWith(owners)) this.onClaim(key.slice(owners.length), host);
      if (key === prefixOf(this.#file) + Key.keymark(world.site.tenant)) this.onKeyChange();
      this.#checkWriter(host, key);
    };
  }

  async start(): Promise<void> {
    await Promise.all(this.nodes.map((node) => node.start()));
    setInterval(() => {
      this.#checkOwner();
      if (this.#hasEmptyNode) this.#refilledMs = this.nodes.some(({ isServing }) => isServing) ? this.#refilledMs + POLL_MS : 0;
    }, POLL_MS);
  }

  get chunkDirectory(): string {
    return join(this.#file.chunks, this.#world.site.tenant);
  }

  get disks(): Disk[] {
    return this.nodes.map(({ disk }) => disk);
  }

  get ownerDisk(): Disk | null {
    return this.nodes.find(({ isServing }) => isServing)?.disk ?? null;
  }

  atOwner(work: (node: StorageNode) => Promise<unknown>): Promise<unknown> | undefined {
    const running = this.nodes.find(({ isServing }) => isServing)?.running;
    return running?.process.run(() => work(running.node));
  }

  fenced(): string[] {
    const starts = [Key.deleting, Key.renamed].map((kind) => prefixOf(this.#file) + kind.below());
    return starts.flatMap((key) => this.#etcd.model.store.range({ key, end: endOfPrefix(key) })).map(({ key }) => key);
  }

  ownerOf(tenant: string): string | null {
    return this.#etcd.text(prefixOf(this.#file) + Key.owner(tenant));
  }

  get #owner(): string | null {
    return this.ownerOf(this.#world.site.tenant);
  }

  /** A node that is back with an empty disk has nothing to serve: its fault lasts. */
  get #hasEmptyNode(): boolean {
    return this.#emptied?.running != null && this.#refilledMs < REFILL_MS;
  }

  /** CLUSTER-3. */
  #checkOwner(): void {
    const owner = this.#owner;
    for (const { name, isServing } of this.nodes)
      if (isServing && name !== owner) this.#world.history.find("two owners", `${name} serves, but etcd names ${owner ?? "nobody"}`);
  }

  /** CLUSTER-3: a new owner has read the whole log, so nobody else may add to it. */
  #checkWriter(host: string, key: string): void {
    const [prefix, { tenant }] = [prefixOf(this.#file), this.#world.site];
    if ((key === `${prefix}~head/${tenant}` || key.startsWith(`${prefix}~log/${tenant}/`)) && host !== this.#owner)
      this.#world.history.find("a former owner writes the log", `${host} writes, but etcd names ${this.#owner ?? "nobody"}`);
  }

  /** CLUSTER-2: the cluster must get over one fault. With more, it may have to wait until they end. */
  async #untilServed(): Promise<void> {
    const sinceMs = scheduler.nowMs;
    while (!this.nodes.some(({ isServing }) => isServing)) {
      if (this.#hasEmptyNode && this.#active > 0) this.#singleSinceMs = scheduler.nowMs;
      if (this.#active <= 1 && scheduler.nowMs - Math.max(sinceMs, this.#singleSinceMs) > FAILOVER_MS) {
        this.#world.history.find("no failover", `etcd names ${this.#owner ?? "nobody"} as the owner`);
        return;
      }
      await sleep(POLL_MS);
    }
  }

  /**
   * Runs a fault. Mounts count as disturbed for its first `blindMs`, and then until a node serves. `weight`: 2 for a fault that the cluster need not get over.
   * `isSevere`: see World.disturb.
   */
  async #strike(fault: () => Promise<void>, { blindMs = 0, weight = 1, isSevere = true }): Promise<void> {
    this.#active += weight;
    const over = fault().finally(() => {
      if (this.#active > 1) this.#singleSinceMs = scheduler.nowMs;
      this.#active -= weight;
    });
    const failover = async (): Promise<void> => {
      await Promise.race([sleep(blindMs), over]);
      await this.#untilServed();
    };
    await Promise.all([over, this.#world.disturb(EVERY_MOUNT, failover, isSevere)]);
  }

  /** The victim is usually the owner. */
  #ofNode(fault: NodeFault, isSevere = true): Fault {
    return ({ random, ms, strikesOwner }) => {
      const owner = this.nodes.find(({ name }) => name === this.#owner);
      const node = owner !== undefined && (strikesOwner || random.chance(0.7)) ? owner : random.pick(this.nodes);
      this.#world.history.note("FAULT", `strikes ${node.name}; the owner is ${owner?.name ?? "nobody"}`);
      return this.#strike(() => fault(node, ms, random), { blindMs: SILENCE_MS, isSevere });
    };
  }

  /** A fault that ends a node's process, and starts another after `ms`. */
  #outage(end: (node: SimulatedNode, running: Running, ms: number) => void | Promise<void>): Fault {
    return this.#ofNode(async (node, ms) => {
      if (node.running === null || node.isEnding) return;
      node.isEnding = true;
      await end(node, node.running, ms);
      node.kill();
      await sleep(ms);
      await node.start();
    });
  }

  /** Blocks routes, given as pairs of hosts. */
  #partition(routes: (node: string, random: Random) => (readonly [string, string])[]): Fault {
    return this.#ofNode(async ({ name }, ms, random) => {
      for (const route of routes(name, random)) this.#world.network.block(route, ms);
      await sleep(ms);
    }, false);
  }

  readonly #ownFaults: Record<string, Fault> = {
    "node-kill": this.#outage(() => {}),
    "node-restart": this.#outage((_, { process, node }) => process.run(() => node.stop())),
    // Unlike a single node's, it excuses no loss (CLUSTER-1).
    "power-loss": this.#outage((node, _, ms) => {
      this.#world.network.isolate(node.name, ms);
      node.kill();
      node.disk.losePower(stream("disk"));
    }),
    // Once in a run: two lost disks may hold the only copies.
    "disk-loss": this.#outage((node) => {
      node.kill();
      if (this.#emptied !== null) return;
      node.replaceDisk();
      this.#emptied = node;
    }),
    drain: this.#outage(async (node, running) => {
      await this.#etcd.put(`${prefixOf(this.#file)}drain/${node.name}`);
      await sleep(SILENCE_MS);
      await running.process.run(() => running.node.stop());
    }),
    "node-freeze": this.#ofNode(async ({ running }, ms) => {
      running?.process.freeze();
      await sleep(ms);
      running?.process.thaw();
    }, false),
    "node-partition": this.#partition((node) => [
      [node, "*"],
      ["*", node],
    ]),
    "etcd-partition": this.#partition((node, random) =>
      random.some<[string, string]>(
        [
          [node, ETCD_HOST],
          [ETCD_HOST, node],
          [WATCH_HOST, node],
        ],
        random.integer(1, 3),
      ),
    ),
    // Requests that were sent under the node's lease arrive just after it has ended, or during the next owner's start.
    "late-etcd-requests": this.#ofNode(async ({ name }, _ms, random) => {
      this.#world.stir();
      await this.#etcd.delayRequests(name, async () => {
        for (let ms = 0; ms < SILENCE_MS && this.#owner === name; ms += LATE_POLL_MS) await sleep(LATE_POLL_MS);
        await sleep(random.scale(1, 300));
      });
    }),
    "etcd-member": ({ random, ms }) => {
      const { leader } = this.#etcd.model;
      const member = leader !== null && random.chance(0.6) ? leader : random.pick(MEMBERS);
      const state = random.pick(["down", "frozen", member === leader ? "deposed" : "lagging"] as const);
      this.#world.history.note("FAULT", `etcd member ${member} is ${state}; the leader was ${leader}`);
      return this.#strike(() => this.#etcd.fail([member], state, () => sleep(ms)), { blindMs: SILENCE_MS, isSevere: false });
    },
    "etcd-outage": ({ random, ms }) => {
      const fault = () =>
        this.#etcd.fail(random.some(MEMBERS, random.pick([2, 3])), random.pick(["down", "frozen"] as const), () => sleep(ms));
      return this.#strike(fault, { blindMs: ms, weight: 2, isSevere: false });
    },
  };
}
