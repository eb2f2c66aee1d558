/** One run on an S3 store that misbehaves. Every acknowledged chunk must stay readable, and every dead one must go in the end. */
import { CHUNK_ID_BYTES } from "#common/protocol/limits.ts";
import { chunkOfKey } from "../../support/stores/memory-bucket.ts";
import { type Plan, select } from "../run.ts";
import { stream } from "../runtime/random.ts";
import { sleep } from "../runtime/time.ts";
import type { Topology } from "../topology.ts";
import type { World } from "../world.ts";
import { ChunkWriter } from "./chunk-writer.ts";
import { SimulatedS3, STORE_FAULTS } from "./simulated-s3.ts";

/** Of the topology's faults, those that interrupt deletions and uploads. */
const NODE_FAULTS = [
  "node-kill",
  "node-restart",
  "node-freeze",
  "drain",
  "etcd-partition",
  "late-etcd-requests",
  "server-kill",
  "server-freeze",
];
/** In this part of the runs, the store only refuses deletions. Any other fault may leave chunks that only a sweep finds. */
const REFUSING_CHANCE = 0.25;
const REFUSAL = "s3-403";
const WRITERS = 3;
/** Few enough for each to return soon after its deletion. */
const CONTENTS = 300;
const START_TIMEOUT_MS = 60_000;
/** For retries, failovers and reconnects to end. */
const CALM_MS = 40_000;
/** SPACE-1 promises a minute. */
const COLLECTION_MS = 90_000;
/** SPACE-2 keeps chunks for 10 minutes after a restart or failover. */
const RETURN_MS = 620_000;
const POLL_MS = 5_000;
const FORCED_SWEEP = { dryRun: false, force: true, takeStore: false, tenant: null };

export class StoreRun {
  /** In all runs of this process. */
  static deletedChunks = 0;
  readonly #world: World;
  readonly #s3: SimulatedS3;
  readonly #topology: Topology;
  readonly #random = stream("swarm");
  readonly #faults: string[];
  readonly #writers: ChunkWriter[];
  readonly #isOnlyRefusing: boolean;

  constructor(world: World, plan: Plan) {
    const random = this.#random;
    this.#world = world;
    this.#s3 = new SimulatedS3(world.history, world.network);
    this.#topology = plan.createTopology(world);
    world.addresses = this.#topology.addresses;
    const ofNodes = Object.entries(this.#topology.faults).filter(([name]) => NODE_FAULTS.includes(name));
    const names = select<unknown>({ ...STORE_FAULTS, ...Object.fromEntries(ofNodes) }, plan.faults).map(([name]) => name);
    const [ofStore, others] = [true, false].map((isOfStore) => names.filter((name) => name in STORE_FAULTS === isOfStore));
    this.#isOnlyRefusing = names.includes(REFUSAL) && random.chance(REFUSING_CHANCE);
    this.#faults = this.#isOnlyRefusing
      ? [REFUSAL]
      : [...random.some(ofStore, random.pick([1, 1, 2, ofStore.length])), ...random.some(others, random.pick([0, 0, 1, 2]))];
    const contents = Array.from({ length: CONTENTS }, () => crypto.getRandomValues(new Uint8Array(CHUNK_ID_BYTES)).toHex());
    this.#writers = Array.from({ length: WRITERS }, (_, i) => new ChunkWriter(world, 100 + i, contents));
    this.#s3.bucket.onDeleted = (key) => this.#checkDeletion(key);
  }

  #checkDeletion(key: string): void {
    const id = chunkOfKey(key);
    if (id === undefined) return;
    StoreRun.deletedChunks++;
    const isLive = this.#writers.some(({ live }) => live.values().some((ids) => ids.includes(id)));
    if (isLive && !this.#s3.bucket.chunkKeys.some((other) => other.includes(id)))
      this.#world.history.find("a referenced chunk is deleted", key);
  }

  async #strike(name: string): Promise<void> {
    const [world, random, { storms }] = [this.#world, this.#random, this.#s3];
    const ms = Math.round(random.scale(1_000, 40_000));
    const storm = { name, rate: random.pick([0.05, 0.5, 1]), isForDeletions: this.#isOnlyRefusing || random.chance(0.7) };
    const fault = STORE_FAULTS[name];
    world.history.note("FAULT", `${fault === undefined ? name : JSON.stringify(storm)} (${ms} ms)`);
    if (fault === undefined) return await this.#topology.faults[name]({ world, random, ms, mount: world.mounts[0] });
    storms.add(storm);
    await sleep(ms);
    storms.delete(storm);
  }

  async #work(): Promise<void> {
    const [world, random] = [this.#world, this.#random];
    const writing = this.#writers.map(async (writer) => {
      while (!world.isEnding) await writer.step().then(() => sleep(random.scale(300, 5_000)));
    });
    const strikes: Promise<void>[] = [];
    for (let count = this.#faults.length === 0 ? 0 : random.integer(1, 5); count > 0; count--) {
      await sleep(random.scale(3_000, 20_000));
      strikes.push(this.#strike(random.pick(this.#faults)));
    }
    await Promise.all(strikes);
    await sleep(random.pick([0, 20_000]));
    world.isEnding = true;
    await Promise.all(writing);
  }

  async #comesTrue(condition: () => boolean, withinMs: number): Promise<boolean> {
    for (let waitedMs = 0; !condition() && waitedMs < withinMs; waitedMs += POLL_MS) await sleep(POLL_MS);
    return condition();
  }

  /** Clear refusals alone must leave nothing behind, and need no sweep. */
  async #checkRefusals(): Promise<void> {
    const { bucket } = this.#s3;
    const left = (): string[] => [
      ...bucket.chunkKeys,
      ...[...bucket.objects.keys()].filter((key) => key.includes("/deleting-")),
      ...this.#topology.fenced(),
    ];
    if (!(await this.#comesTrue(() => left().length === 0, COLLECTION_MS)))
      this.#world.history.find("refused deletions leave chunks or keys", `${left().length}, such as ${left().at(-1)}`);
  }

  async #checkSweep(): Promise<void> {
    const { bucket } = this.#s3;
    for (const waitMs of [POLL_MS, RETURN_MS]) {
      if (await this.#comesTrue(() => bucket.chunkKeys.length === 0, waitMs)) return;
      // In a tenant this small, the uploads that a crash interrupts can stop an unforced sweep.
      await this.#topology.atOwner((node) => node.maintenance.protection.gc(FORCED_SWEEP));
    }
    if (bucket.chunkKeys.length > 0) this.#world.history.find("chunks outlast kiseki gc", bucket.chunkKeys.join());
  }

  async main(): Promise<void> {
    await this.#topology.start();
    await this.#world.asOperator(async () => undefined, { timeoutMs: START_TIMEOUT_MS });
    await this.#work();
    await sleep(CALM_MS);
    this.#s3.executeLateRequests();
    for (const writer of this.#writers) await writer.readAndDeleteAll();
    await (this.#isOnlyRefusing ? this.#checkRefusals() : this.#checkSweep());
  }
}
