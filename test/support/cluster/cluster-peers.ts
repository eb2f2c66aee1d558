/** Adds etcd and two more nodes to a single-node suite, so that its node is one of a three-node cluster (KISEKI_TEST_CLUSTER=1). */

import { existsSync, mkdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { until } from "../deadline.ts";
import { freePort } from "../free-port.ts";
import { KISEKI, onCleanUp, tempDirectory } from "../resources.ts";
import { cleanEnvironment, run } from "../run.ts";
import { TestEtcd } from "./test-etcd.ts";

export class ClusterPeers {
  readonly file: string;
  readonly #directory: string;
  readonly #etcd: TestEtcd;
  /** The etcd members that share the nodes' disk, and so fail with them. */
  readonly #sharing: readonly string[];
  readonly #addrs = new Map<string, string>();
  #nodes: Bun.Subprocess[] = [];
  #isStopped = false;

  private constructor(directory: string, etcd: TestEtcd, sharing: readonly string[]) {
    this.file = join(tempDirectory("cluster-"), "cluster.json");
    this.#directory = directory;
    this.#etcd = etcd;
    this.#sharing = sharing;
  }

  /**
   * Starts etcd, but no node. `disk`: a directory for all data of the nodes, the chunks and etcd. With it, etcd syncs its writes, and stops
   * and starts with the nodes.
   */
  static async create(disk?: string): Promise<ClusterPeers> {
    const etcd = await TestEtcd.start(disk === undefined ? {} : { members: 3, syncs: true, directory: disk });
    const directory = disk ?? tempDirectory("cluster-");
    const peers = new ClusterPeers(directory, etcd, disk === undefined ? [] : etcd.urls);
    for (const name of ["b", "c"]) peers.#addrs.set(name, `127.0.0.1:${await freePort()}`);
    const endNow = (): void => {
      for (const child of peers.#nodes) child.kill("SIGKILL");
    };
    onCleanUp({ end: endNow, endNow });
    mkdirSync(join(directory, "chunks"));
    const init = ["cluster", "init", ...etcd.options, "--chunks", join(directory, "chunks"), "--out", peers.file];
    await until(async () => (await run(KISEKI, init)).status === 0, "etcd");
    return peers;
  }

  /** The addresses of the two other nodes. They stay the same across restarts. */
  get addrs(): string[] {
    return [...this.#addrs.values()];
  }

  /** `env`: extra environment variables for the nodes. */
  async start(env: Record<string, string> = {}): Promise<void> {
    if (this.#isStopped && this.#sharing.length > 0) {
      for (const url of this.#sharing) this.#etcd.startMember(url);
      await until(async () => (await run(KISEKI, ["cluster", "status", "--cluster", this.file, "--json"])).stdout !== "", "etcd");
    }
    this.#isStopped = false;
    await Promise.all([...this.#addrs].map(([name, addr]) => this.#startNode(name, addr, env)));
  }

  async #startNode(name: string, addr: string, env: Record<string, string>): Promise<void> {
    const dataDir = join(this.#directory, name);
    const listen = join(dataDir, "listen");
    rmSync(listen, { force: true });
    const args = ["serve", "--cluster", this.file, "--node-id", name, "--data-dir", dataDir, "--listen", addr, "--chunk-servers", "0"];
    this.#nodes.push(Bun.spawn([KISEKI, ...args], { env: cleanEnvironment(env), stdio: ["ignore", "ignore", "ignore"] }));
    await until(async () => existsSync(listen) && readFileSync(listen, "utf8") !== "", `node ${name}`);
  }

  /** All processes that fail together with the suite's node. */
  get pids(): number[] {
    return [...this.#nodes.map(({ pid }) => pid), ...this.#sharing.map((url) => this.#etcd.pid(url))];
  }

  /** Stops the nodes with a signal. etcd outlives them and the suite's node, whose exit is `third`. */
  async stop(signal: NodeJS.Signals, third: Promise<unknown>): Promise<void> {
    for (const child of this.#nodes) child.kill(signal);
    await Promise.all([third, ...this.#nodes.map(({ exited }) => exited)]);
    this.#nodes = [];
    await Promise.all(this.#sharing.map((url) => this.#etcd.kill(url)));
    this.#isStopped = true;
  }
}
