/** One storage node of the simulated cluster: its disk, and the process that a service manager keeps running. */

import { cpSync, mkdirSync, rmSync } from "node:fs";
import { join } from "node:path";
import { VERSION } from "#common/version.ts";
import type { ClusterFile } from "#node/cluster/cluster-file.ts";
import { GrpcError } from "#node/cluster/etcd/grpc.ts";
import { StorageNode } from "#node/storage-node.ts";
import type { ChunkServers } from "../chunk-servers.ts";
import { Disk } from "../runtime/disk.ts";
import { stream } from "../runtime/random.ts";
import { SimProcess } from "../runtime/scheduler.ts";
import { sleep } from "../runtime/time.ts";
import { isStoreOutage, S3_CHUNKS, S3_OPTIONS } from "../store/simulated-s3.ts";
import { BACKUPS, type World } from "../world.ts";

const PORT = 7000;
/** After a start that failed because etcd or the store was away. */
const RESTART_MS = 5_000;

export interface Running {
  readonly process: SimProcess;
  readonly node: StorageNode;
}

export class SimulatedNode {
  readonly name: string;
  readonly address: string;
  readonly disk: Disk;
  /** null: it is down or starting. */
  running: Running | null = null;
  /** A fault is about to end its process, or has. */
  isEnding = false;
  readonly #world: World;
  readonly #file: ClusterFile;
  readonly #gcGraceMs: number;
  readonly #servers: ReturnType<ChunkServers["forNode"]>;

  constructor(world: World, name: string, file: ClusterFile, gcGraceMs: number, servers: ChunkServers) {
    this.name = name;
    this.address = `${name}:${PORT}`;
    this.#world = world;
    this.#file = file;
    this.#gcGraceMs = gcGraceMs;
    this.disk = new Disk(join(world.directory, name));
    this.disk.syncMs = stream("topology").pick([1, 10, 200]);
    this.#servers = servers.forNode(name, this.disk);
    this.replaceDisk();
  }

  get isServing(): boolean {
    return this.running?.node.storage.member.routing.serves(this.#world.site.tenant) === true;
  }

  /** An empty data directory. It has certificates, because issuing them takes real time. */
  replaceDisk(): void {
    const pki = join(this.disk.directory, "pki");
    rmSync(this.disk.directory, { recursive: true, force: true });
    mkdirSync(pki, { recursive: true, mode: 0o700 });
    cpSync(this.#world.site.pkiDirectory, pki, { recursive: true });
  }

  async start(): Promise<void> {
    const { network, history } = this.#world;
    const cluster = { file: this.#file, node: this.name, address: this.address };
    const options = { dataDir: this.disk.directory, host: this.name, port: PORT, version: VERSION, gcGraceMs: this.#gcGraceMs, cluster };
    while (this.running === null) {
      const process = new SimProcess(this.name);
      this.disk.attach(process);
      try {
        const node = await process.run(() =>
          StorageNode.start({
            ...options,
            ...BACKUPS,
            ...(this.#file.chunks === S3_CHUNKS ? S3_OPTIONS : {}),
            ...this.#servers,
            transport: network,
            logger: history.logger(this.name),
          }),
        );
        this.running = { process, node };
      } catch (error) {
        if (!(error instanceof GrpcError || isStoreOutage(error))) throw error;
        history.note(this.name, `exits: ${error.message}`);
        process.kill();
        await sleep(RESTART_MS);
      }
    }
    this.isEnding = false;
  }

  kill(): void {
    this.running?.process.kill();
    this.running = null;
  }
}
