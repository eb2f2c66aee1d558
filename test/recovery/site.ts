/** A cluster whose etcd can be emptied, saved and restored, and whose nodes can lose their disks. */
import { expect } from "bun:test";
import { cpSync, existsSync, mkdirSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { untilHousekeeping } from "../cluster/housekeeping.ts";
import { until } from "../support/deadline.ts";
import { freePorts } from "../support/free-port.ts";
import { KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { textOrEmpty } from "../support/live-files.ts";
import type { RunResult } from "../support/run.ts";

const ETCDCTL = { env: { ETCDCTL_API: "3" } };

/** One member. It keeps its addresses, and so its cluster id, through a restore. */
export class LoneEtcd {
  readonly url: string;
  readonly #peer: string;
  readonly #data = join(tempDirectory("etcd-"), "data");
  #process: Bun.Subprocess | null = null;

  private constructor([client, peer]: number[]) {
    this.url = `http://127.0.0.1:${client}`;
    this.#peer = `http://127.0.0.1:${peer}`;
    onCleanUp({ end: () => this.kill(), endNow: () => this.#process?.kill("SIGKILL") });
  }

  static async start(snapshot: string | null = null): Promise<LoneEtcd> {
    const etcd = new LoneEtcd(await freePorts(2));
    await etcd.replace(snapshot);
    return etcd;
  }

  ctl(...args: string[]): Promise<string> {
    return runOk("etcdctl", ["--endpoints", this.url, ...args], ETCDCTL);
  }

  async revision(): Promise<number> {
    return JSON.parse(await this.ctl("get", "any", "-w", "json")).header.revision;
  }

  async snapshot(): Promise<string> {
    const path = join(tempDirectory("snapshot-"), "etcd.db");
    await this.ctl("snapshot", "save", path);
    return path;
  }

  /** Starts again from a snapshot, or empty. */
  async replace(snapshot: string | null): Promise<void> {
    await this.kill();
    rmSync(this.#data, { recursive: true, force: true });
    const member = ["--data-dir", this.#data, "--initial-advertise-peer-urls", this.#peer, "--initial-cluster", `default=${this.#peer}`];
    if (snapshot !== null) await runOk("etcdctl", ["snapshot", "restore", snapshot, ...member], ETCDCTL);
    const listen = ["--listen-client-urls", this.url, "--advertise-client-urls", this.url, "--listen-peer-urls", this.#peer];
    const fast = ["--unsafe-no-fsync", "--heartbeat-interval", "20", "--election-timeout", "200"];
    this.#process = Bun.spawn(["etcd", ...member, ...listen, ...fast], { stdio: ["ignore", "ignore", "ignore"] });
    await until(async () => (await run("etcdctl", ["--endpoints", this.url, "endpoint", "health"], ETCDCTL)).status === 0, "etcd");
  }

  async kill(): Promise<void> {
    this.#process?.kill("SIGKILL");
    await this.#process?.exited;
  }
}

/** Runs a script in a new mount, and unmounts. */
export async function inMount(addr: string, credentials: string, script: string, namespace = "default"): Promise<string> {
  const { tenant } = JSON.parse(readFileSync(credentials, "utf8"));
  await using mount = await TestMount.mount({ addr, credentials: async () => credentials }, { tenant, namespace });
  const output = await runOk("bash", ["-ec", script], { cwd: mount.path });
  await mount.unmount();
  return output;
}

/** A script that writes files of one chunk each, and one that prints the checksums of all files. */
export const writeFiles = (name: string, count: number): string =>
  `for i in $(seq ${count}); do head -c 100K /dev/urandom > ${name}$i; done; sync ${name}*`;
export const SUMS = "find . -type f | sort | xargs -r cksum";

/** For a start that must be refused. */
export function serveOnce(dataDir: string, args: readonly string[], env: Record<string, string> = {}): Promise<RunResult> {
  return run(KISEKI, ["serve", "--data-dir", dataDir, "--listen", "127.0.0.1:0", "--log-level", "error", ...args], {
    env,
    timeoutMs: 30_000,
  });
}

export const refused = (text: string) => ({ status: 1, stderr: expect.stringContaining(text) });

export function untilStopped(node: TestNode, reason: string): Promise<void> {
  return until(() => /^kiseki: (?!serving)/m.test(node.log()) && node.log().includes(reason), `the node to stop: ${reason}`);
}

export function newDirectory(): string {
  return join(tempDirectory("data-"), "data");
}

/** As cp -a, without the socket. */
export function copyOf(dataDir: string): string {
  const copy = newDirectory();
  mkdirSync(copy, { mode: 0o700 });
  cpSync(dataDir, copy, { recursive: true, filter: (path) => !path.endsWith(".sock") });
  return copy;
}

/** The paths of all chunks below a directory, sorted. */
export function chunkFiles(directory: string): string[] {
  const paths = readdirSync(directory, { recursive: true, encoding: "utf8" }).map((path) => join(directory, path));
  return paths.filter((path) => /\/[0-9a-f]{64}(-\d+)?$/.test(path)).sort();
}

export const giveToNodeUser = (...paths: string[]): Promise<string> => runOk("chown", ["-R", "65534:65534", ...paths]);
export const rootsFiles = (...paths: string[]): Promise<string> => runOk("find", [...paths, "-user", "root"]);

export class Site {
  readonly etcd: LoneEtcd;
  readonly chunks: string;
  readonly nodes = new Map<string, TestNode>();
  file: string;

  private constructor(etcd: LoneEtcd, chunks: string, file: string) {
    this.etcd = etcd;
    this.chunks = chunks;
    this.file = file;
  }

  /** `init`: more arguments of kiseki cluster init. */
  static async create(init: readonly string[] = [], chunks = tempDirectory("chunks-")): Promise<Site> {
    const [etcd, file] = [await LoneEtcd.start(), join(tempDirectory("cluster-"), "cluster.json")];
    await runOk(KISEKI, ["cluster", "init", "--etcd", etcd.url, "--chunks", chunks, "--out", file, ...init]);
    return new Site(etcd, chunks, file);
  }

  /** The same cluster file on another etcd. */
  on(etcd: LoneEtcd): Site {
    const file = join(tempDirectory("cluster-"), "cluster.json");
    writeFileSync(file, JSON.stringify({ ...JSON.parse(readFileSync(this.file, "utf8")), etcd: { endpoints: [etcd.url] } }), {
      mode: 0o600,
    });
    return new Site(etcd, this.chunks, file);
  }

  as(name: string): string[] {
    return ["--cluster", this.file, "--node-id", name];
  }

  async start(name: string, dataDir = newDirectory(), args: readonly string[] = [], binary = KISEKI): Promise<TestNode> {
    const node = await TestNode.start({ dataDir, binary, args: [...this.as(name), "--gc-grace", "1s", ...args] });
    this.nodes.set(name, node);
    return node;
  }

  async kill(): Promise<void> {
    await Promise.all([...this.nodes.values()].map((node) => node.kill()));
    this.nodes.clear();
  }

  get addr(): string {
    return [...this.nodes.values()].map(({ addr }) => addr).join();
  }

  status(): Promise<RunResult> {
    return run(KISEKI, ["cluster", "status", "--cluster", this.file]);
  }

  async untilHealthy(): Promise<void> {
    await until(async () => (await this.status()).status === 0, "a healthy cluster");
  }

  /** Waits until the store's claim and every node's disk have caught up with etcd. */
  async untilRecorded(): Promise<void> {
    const { cluster } = JSON.parse(readFileSync(this.file, "utf8"));
    const files = [join(this.chunks, "_kiseki/claim"), ...[...this.nodes.values()].map(({ dataDir }) => join(dataDir, "etcd-seen.json"))];
    await untilHousekeeping(async () => {
      const { kvs }: { kvs: { key: string; value: string; mod_revision: number }[] } = JSON.parse(
        await this.etcd.ctl("get", "--prefix", `kiseki/${cluster}/~h`, "-w", "json"),
      );
      const last = kvs.filter(({ key }) => /~head|latest$/.test(atob(key))).sort((a, b) => b.mod_revision - a.mod_revision)[0];
      const latest = last !== undefined && atob(last.key).endsWith("latest") ? atob(last.value) : null;
      return latest !== null && files.every((file) => textOrEmpty(file).includes(latest));
    }, "the latest position to be recorded");
  }

  /** Waits until every replica has every change on its disk, and the owners have nothing left to write to etcd or to the claim. */
  async untilSettled(): Promise<void> {
    const log = prefixOf(readClusterFile(this.file)) + Key.log.below();
    await untilHousekeeping(async () => (await this.etcd.ctl("get", "--prefix", "--keys-only", log)) === "", "the log to be truncated");
    await this.untilRecorded();
  }

  chunkCount(tenant = "t"): number {
    const directory = join(this.chunks, tenant);
    return existsSync(directory)
      ? readdirSync(directory, { recursive: true, withFileTypes: true }).filter((entry) => entry.isFile()).length
      : 0;
  }

  /** Runs kiseki cluster recover for node a. On success `file` is the new one. */
  async recover(...args: string[]): Promise<RunResult & { dataDir: string }> {
    const [dataDir, out] = [newDirectory(), join(tempDirectory("cluster-"), "recovered.json")];
    const result = await run(KISEKI, ["cluster", "recover", ...this.as("a"), "--data-dir", dataDir, "--out", out, ...args]);
    if (result.status === 0) this.file = out;
    return { ...result, dataDir };
  }
}
