/** An installation whose nodes each have a small disk, and whose processes share a clock that a test can advance. */
import { mkdirSync, readdirSync, renameSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { TestEtcd } from "../support/cluster/test-etcd.ts";
import { until } from "../support/deadline.ts";
import { FAKETIME_LIBRARY } from "../support/faketime.ts";
import { KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { smallDisk } from "../support/node/disk.ts";

const DISK_SIZE = "512M";
/** A busy machine must not cause failovers, which fail a backup. */
const LEASE = "15s";
/** As long as the tenant's credentials. */
const ETCD_CERTIFICATE_DAYS = 3_650;
/** Between the attempts of a command, each of which starts a process. */
const RETRY_MS = 1_000;

export class Site {
  /** The first one is never replaced: it has the tenant's credentials, and in a cluster it runs through all the years. */
  readonly nodes = new Map<string, TestNode>();
  readonly etcd: TestEtcd | null;
  readonly #directory = tempDirectory("site-");
  readonly #clock = join(this.#directory, "clock");
  readonly #store = join(this.#directory, "store");
  readonly #clusterFile = join(this.#directory, "cluster.json");
  /** A node's monotonic clock jumps too, so that its daily and weekly work comes due. */
  readonly #nodeEnv: Record<string, string>;
  readonly #clientEnv: Record<string, string>;
  #days = 0;
  #nodesAdded = 0;

  private constructor(etcd: TestEtcd | null) {
    this.etcd = etcd;
    this.#nodeEnv = { LD_PRELOAD: FAKETIME_LIBRARY, FAKETIME_TIMESTAMP_FILE: this.#clock, FAKETIME_CACHE_DURATION: "1" };
    this.#clientEnv = { ...this.#nodeEnv, DONT_FAKE_MONOTONIC: "1" };
    writeFileSync(this.#clock, "+0d");
    mkdirSync(this.#store);
  }

  /** More than one node form a cluster. A single node keeps its chunks on its disk. */
  static async start(nodes: number): Promise<Site> {
    const etcd = nodes > 1 ? await TestEtcd.start({ members: 3, certificateDays: ETCD_CERTIFICATE_DAYS }) : null;
    const site = new Site(etcd);
    const options = ["--lease", LEASE, "--chunks", site.#store, "--out", site.#clusterFile];
    if (etcd !== null) await site.#untilOk("cluster", "init", ...etcd.options, ...options);
    for (let i = 0; i < nodes; i++) await site.#addNode();
    return site;
  }

  get first(): TestNode {
    return this.nodes.get("n0");
  }

  get addr(): string {
    return [...this.nodes.values()].map(({ addr }) => addr).join();
  }

  get clusterOptions(): string[] {
    return this.etcd === null ? [] : ["--cluster", this.#clusterFile];
  }

  credentials(tenant: string): Promise<string> {
    return this.first.credentials(tenant);
  }

  mount(namespace = "default"): Promise<TestMount> {
    return TestMount.mount(this, { namespace, env: this.#clientEnv, args: ["-o", "cache_l2_max=0"] });
  }

  kiseki(...args: string[]): Promise<string> {
    return runOk(KISEKI, args, { env: this.#clientEnv });
  }

  async asTenant(...args: string[]): Promise<string> {
    return await this.kiseki(...args, ...(await this.#tenantOptions()));
  }

  async untilHealthy(): Promise<void> {
    if (this.etcd !== null) await this.#untilOk("cluster", "status", ...this.clusterOptions);
    await this.#untilOk("namespace", "list", ...(await this.#tenantOptions()));
  }

  async passDays(days: number): Promise<void> {
    this.#days += days;
    writeFileSync(`${this.#clock}.new`, `+${this.#days}d`);
    renameSync(`${this.#clock}.new`, this.#clock);
    // libfaketime reads the file again when its cache has expired, which it counts in whole seconds.
    await Bun.sleep(3_000);
    await this.untilHealthy();
  }

  /** As the manual describes it. */
  async replaceNode(name: string): Promise<void> {
    await this.#addNode();
    await this.untilHealthy();
    await this.kiseki("cluster", "drain", name, ...this.clusterOptions);
    await this.nodes.get(name).stop();
    this.nodes.delete(name);
    await this.#untilOk("cluster", "remove", name, ...this.clusterOptions);
    await this.untilHealthy();
  }

  /** Another application takes all free space of a node's disk. Returns its file. */
  async fillDisk({ dataDir }: TestNode): Promise<string> {
    const filler = join(dirname(dataDir), "filler");
    // fallocate takes most of it without writing.
    await run("sh", ["-c", `fallocate -l ${DISK_SIZE} "$0"; cat /dev/zero >> "$0"`, filler]);
    return filler;
  }

  /** `diskBytes`: of the fullest node. */
  async sizes(): Promise<{ diskBytes: number; storeBytes: number; chunks: number; etcdBytes: number; etcdKeys: number }> {
    const directories = [...this.nodes.values()].map(({ dataDir }) => dataDir);
    const chunkDirectory = this.etcd === null ? join(this.first.dataDir, "tenants/t/chunks") : this.#store;
    return {
      diskBytes: (await Promise.all(directories.map(diskUsage))).reduce((a, b) => Math.max(a, b)),
      storeBytes: await diskUsage(this.#store),
      chunks: readdirSync(chunkDirectory, { recursive: true }).filter(
        (name) => /\/[0-9a-f]{62,64}(-\d+)?$/.test(name) && !name.startsWith("_"),
      ).length,
      etcdBytes: (await this.etcd?.contentBytes()) ?? 0,
      // A removed node leaves its runs, by which a disk that has seen one of them recognizes a rollback.
      etcdKeys: (await this.etcd?.keys())?.match(/.+/g).filter((key) => !key.includes(Key.runs.below())).length ?? 0,
    };
  }

  /** For a failure: what takes the space, and the ends of the nodes' logs. */
  async describe(): Promise<string> {
    const directories = [this.#store, ...[...this.nodes.values()].map(({ dataDir }) => dataDir)];
    const { stdout } = await run("find", [...directories, "-size", "+256k", "-printf", "%k KiB %p\n"]);
    const logs = [...this.nodes].map(([name, node]) => `node ${name}:\n${node.log().split("\n").slice(-12).join("\n")}`);
    return [`day ${this.#days}`, stdout, (await this.etcd?.keys())?.replaceAll("\n\n", "\n"), ...logs].join("\n");
  }

  async #addNode(): Promise<void> {
    const name = `n${this.#nodesAdded++}`;
    const args = ["--gc-grace", "2s", ...(this.etcd === null ? [] : [...this.clusterOptions, "--node-id", name])];
    this.nodes.set(name, await TestNode.start({ args, env: this.#nodeEnv, dataDir: join(await smallDisk(DISK_SIZE), "data") }));
  }

  async #tenantOptions(): Promise<string[]> {
    return ["--data-addr", this.addr, "--credentials", await this.credentials("t")];
  }

  #untilOk(...args: string[]): Promise<void> {
    return eventually(() => this.kiseki(...args));
  }
}

/** Repeats `attempt` until it does not throw. @throws its last error */
export async function eventually(attempt: () => Promise<unknown>): Promise<void> {
  let failure: unknown;
  const failed = (error: unknown): Promise<boolean> => {
    failure = error;
    return Bun.sleep(RETRY_MS).then(() => false);
  };
  await until(() => attempt().then(() => true, failed)).catch(() => Promise.reject(failure));
}

/** du fails if a file vanishes meanwhile, but still prints the sum. */
export async function diskUsage(directory: string): Promise<number> {
  return Number.parseInt((await run("du", ["-sB1", directory])).stdout, 10);
}
