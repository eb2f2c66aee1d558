/** Three storage nodes of one cluster, with an etcd of their own. */

import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { etcdOf, prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { readKeys } from "#node/cluster/state/read-keys.ts";
import { type ClusterReport, reportCluster } from "#node/cluster/status/report.ts";
import { until } from "../deadline.ts";
import { TestNode } from "../node/test-node.ts";
import { KISEKI, tempDirectory } from "../resources.ts";
import { run, runOk } from "../run.ts";
import { TestEtcd, type TestEtcdOptions } from "./test-etcd.ts";
import type { TestHost } from "./test-network.ts";

/** The fields of `kiseki cluster status --json` that tests use. */
export interface ClusterStatus {
  format: { current: number; available: number } | null;
  nodes: { name: string; alive: boolean; version: string }[];
  tenants: { name: string; owner: string | null; replicas: { node: string }[] }[];
  etcd: { endpoint: string; alive: boolean; leader: boolean }[];
  chunks: { reachable: boolean | null };
  problems: string[];
}

export interface TestClusterOptions {
  /** The node names. Default: a, b, c. */
  names?: readonly string[];
  etcd?: TestEtcdOptions;
  /** Where the nodes run. */
  hosts?: readonly TestHost[];
  /** More arguments of kiseki cluster init. */
  init?: readonly string[];
  /** More arguments of kiseki serve, by the node's name. */
  serve?: (name: string) => readonly string[];
  /** Extra environment variables for the nodes. */
  env?: Record<string, string>;
  /** For kiseki cluster init and the first nodes. Default: the binary under test. */
  binary?: string;
}

export class TestCluster {
  readonly etcd: TestEtcd;
  #reportFailure = "";
  readonly file: string;
  readonly #serve: (name: string) => readonly string[];
  readonly #env: Record<string, string>;
  readonly #nodes = new Map<string, TestNode>();

  private constructor(etcd: TestEtcd, file: string, serve: (name: string) => readonly string[], env: Record<string, string>) {
    this.#env = env;
    this.#serve = serve;
    this.etcd = etcd;
    this.file = file;
  }

  static async start({
    names = ["a", "b", "c"],
    etcd: etcdOptions = {},
    hosts = [],
    init = [],
    serve = () => [],
    env = {},
    binary = KISEKI,
  }: TestClusterOptions = {}): Promise<TestCluster> {
    const etcd = await TestEtcd.start(etcdOptions);
    const directory = tempDirectory("cluster-");
    const chunks = join(directory, "chunks");
    mkdirSync(chunks);
    const file = join(directory, "cluster.json");
    const command = ["cluster", "init", ...etcd.options, "--chunks", chunks, "--out", file, ...init];
    await until(async () => (await run(binary, command, { env })).status === 0, "etcd to respond");
    const cluster = new TestCluster(etcd, file, serve, env);
    await Promise.all(names.map((name, i) => cluster.add(name, hosts[i], binary)));
    return cluster;
  }

  /** Starts one more node. */
  async add(name: string, host?: TestHost, binary = KISEKI): Promise<void> {
    const args = ["--cluster", this.file, "--node-id", name, ...this.#serve(name)];
    this.#nodes.set(name, await TestNode.start({ args, binary, env: this.#env, ...(host === undefined ? {} : { host }) }));
  }

  get nodes(): ReadonlyMap<string, TestNode> {
    return this.#nodes;
  }

  /** All nodes' addresses, for a mount. */
  get addr(): string {
    return [...this.nodes.values()].map(({ addr }) => addr).join();
  }

  async credentials(tenant: string): Promise<string> {
    return await this.node("a").credentials(tenant);
  }

  node(name: string): TestNode {
    const node = this.nodes.get(name);
    if (node === undefined) throw new Error(`no node ${name}`);
    return node;
  }

  /** null: etcd does not respond now. */
  async status(): Promise<ClusterStatus | null> {
    const { stdout } = await run(KISEKI, ["cluster", "status", "--cluster", this.file, "--json"]);
    return stdout === "" ? null : (JSON.parse(stdout) as ClusterStatus);
  }

  /** As status(), without starting a process. It is for polling, so it prints each new cause of a failure once. */
  report(): Promise<ClusterReport | null> {
    return reportCluster(readClusterFile(this.file)).catch((error: unknown) => {
      if (String(error) !== this.#reportFailure) console.error("the cluster has no report:", error);
      this.#reportFailure = String(error);
      return null;
    });
  }

  /** Waits until the tenant has an owner, and returns it. */
  async owner(tenant = "t"): Promise<string> {
    let owner: string | null = null;
    await until(async () => {
      owner = (await this.report())?.tenants.find(({ name }) => name === tenant)?.owner ?? null;
      return owner !== null;
    }, `an owner of ${tenant}`);
    return owner as unknown as string;
  }

  /**
   * Makes each tenant's owner its home, so that no tenant moves by itself until the next failover or drain. Otherwise it returns at some
   * time from 15 s after its home has rejoined. It waits until each tenant has an owner and is not moving.
   */
  async pinTenants(): Promise<void> {
    const file = readClusterFile(this.file);
    const [etcd, prefix] = [etcdOf(file), prefixOf(file)];
    const pin = async (): Promise<boolean> => {
      const { state } = await readKeys(etcd, prefix, [Key.tenant.below(), Key.owner.below()]);
      for (const [tenant] of state.below(Key.tenant.below())) {
        const owner = state.text(Key.owner(tenant));
        if (owner === null) return false;
        const isResting = [
          { key: prefix + Key.owner(tenant), modRevision: state.modRevision(Key.owner(tenant)) },
          { key: prefix + Key.moving(tenant), modRevision: 0 },
        ];
        if (!(await etcd.txn(isResting, [{ put: prefix + Key.home(tenant), value: owner }])).succeeded) return false;
      }
      return true;
    };
    // etcd may be electing a leader.
    await until(() => pin().catch(() => false), "each tenant to rest on an owner").finally(() => etcd.close());
  }

  /** Waits until all nodes run and the cluster reports no problem. */
  async untilHealthy(): Promise<void> {
    let problems: string[] | undefined;
    const isHealthy = async (): Promise<boolean> => {
      problems = (await this.report())?.problems;
      return problems?.length === 0;
    };
    await until(isHealthy, "the cluster to be healthy").catch((error: Error) => {
      const logs = [...this.nodes].map(([name, node]) => `node ${name}:\n${node.log()}`);
      throw new Error(`${error.message}: ${problems?.join("; ")}\n${logs.join("\n")}`);
    });
  }

  /** Ends all nodes and etcd. */
  async kill(): Promise<void> {
    await Promise.all([...[...this.nodes.values()].map((node) => node.kill()), ...this.etcd.urls.map((url) => this.etcd.kill(url))]);
  }

  async command(...args: string[]): Promise<string> {
    return await runOk(KISEKI, ["cluster", ...args, "--cluster", this.file]);
  }
}
