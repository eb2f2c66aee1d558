/** One storage node with its disk, and the faults that strike it. */

import { cpSync, mkdirSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { VERSION } from "#common/version.ts";
import { readLedger } from "#node/chunks/fence/own-ledger.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { StorageNode } from "#node/storage-node.ts";
import { ChunkServers } from "./chunk-servers.ts";
import type { Fault } from "./faults.ts";
import { Disk } from "./runtime/disk.ts";
import { stream } from "./runtime/random.ts";
import { SimProcess, scheduler } from "./runtime/scheduler.ts";
import { sleep } from "./runtime/time.ts";
import { isStoreOutage, S3_OPTIONS } from "./store/simulated-s3.ts";
import type { Topology } from "./topology.ts";
import { BACKUPS, EVERY_MOUNT, type World } from "./world.ts";

const HOST = "node";
const PORT = 7000;
/** After a start that failed because the store was away. */
const RESTART_MS = 5_000;
/** Free space of a nearly full disk: none, enough for records only, or a little for chunks too. */
const FULL_DISK_BYTES = [0, 32 * MIB, 65 * MIB];

export class SingleNode implements Topology {
  readonly addresses = [`${HOST}:${PORT}`];
  readonly #world: World;
  readonly faults: Record<string, Fault>;
  readonly #store: Partial<typeof S3_OPTIONS>;
  readonly #disk: Disk;
  readonly #servers: ReturnType<ChunkServers["forNode"]>;
  readonly #gcGraceMs = stream("topology").pick([2_000, 30_000]);
  /** null: it is down, starting or stopping. */
  #running: { readonly process: SimProcess; readonly node: StorageNode } | null = null;

  constructor(world: World, isOnS3 = false) {
    this.#store = isOnS3 ? S3_OPTIONS : {};
    this.#world = world;
    this.#disk = new Disk(join(world.directory, HOST));
    this.#disk.syncMs = stream("topology").pick([1, 10, 200]);
    mkdirSync(this.#disk.directory, { mode: 0o700 });
    mkdirSync(join(this.#disk.directory, "pki"), { mode: 0o700 });
    cpSync(world.site.pkiDirectory, join(this.#disk.directory, "pki"), { recursive: true });
    const servers = new ChunkServers(world);
    this.#servers = servers.forNode(HOST, this.#disk);
    this.faults = { ...this.#ownFaults, ...servers.faults };
  }

  async start(): Promise<void> {
    const { network, history } = this.#world;
    const process = new SimProcess(HOST);
    this.#disk.attach(process);
    const options = { dataDir: this.#disk.directory, host: HOST, port: PORT, version: VERSION, gcGraceMs: this.#gcGraceMs };
    try {
      const node = await process.run(() =>
        StorageNode.start({ ...options, ...BACKUPS, ...this.#store, ...this.#servers, transport: network, logger: history.logger(HOST) }),
      );
      this.#running = { process, node };
    } catch (error) {
      if (!isStoreOutage(error)) throw error;
      history.note(HOST, `exits: ${error.message}`);
      process.kill();
      await sleep(RESTART_MS).then(() => this.start());
    }
  }

  atOwner(work: (node: StorageNode) => Promise<unknown>): Promise<unknown> | undefined {
    const running = this.#running;
    return running?.process.run(() => work(running.node));
  }

  fenced(): string[] {
    const { marks, numbers } = readLedger(new DataDirectory(this.#disk.directory).chunkNames, this.#world.site.tenant);
    return [...marks, ...numbers.keys()];
  }

  get chunkDirectory(): string {
    return join(this.#disk.directory, "tenants", this.#world.site.tenant, "chunks");
  }

  get disks(): Disk[] {
    return [this.#disk];
  }

  get ownerDisk(): Disk | null {
    return this.#running === null ? null : this.#disk;
  }

  /** A fault that ends the node's process, and starts another after `ms`. */
  #outage(end: (process: SimProcess, node: StorageNode, ms: number) => void | Promise<void>): Fault {
    return async ({ world, ms }) => {
      const running = this.#running;
      if (running === null) return;
      this.#running = null;
      await world.disturb(EVERY_MOUNT, async () => {
        await end(running.process, running.node, ms);
        running.process.kill();
        await sleep(ms);
        await this.start();
      });
    };
  }

  readonly #ownFaults: Record<string, Fault> = {
    "node-kill": this.#outage(() => {}),
    "node-restart": this.#outage((process, node) => process.run(() => node.stop())),
    "power-loss": this.#outage((process, _node, ms) => {
      this.#world.powerLostMs = scheduler.nowMs;
      this.#world.network.isolate(HOST, ms);
      process.kill();
      this.#disk.losePower(stream("disk"));
    }),
    "node-freeze": async ({ world, ms }) => {
      const process = this.#running?.process;
      process?.freeze();
      await world.disturb(EVERY_MOUNT, () => sleep(ms));
      process?.thaw();
    },
    "full-disk": async ({ world, ms, random }) => {
      if (this.#disk.freeBytes !== null) return;
      world.wasDiskFull = true;
      this.#disk.freeBytes = random.pick(FULL_DISK_BYTES);
      // While the node refuses a mount's batch, the other mounts see the state before it (BUFFER-3).
      await world.disturb(EVERY_MOUNT, () => sleep(ms), true);
      this.#disk.freeBytes = null;
    },
  };
}
