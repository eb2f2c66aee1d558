/** A cluster whose members come and go: real nodes in the test's process, on an etcd of their own, with one tenant. */
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { dentryKey } from "#common/protocol/model/record-keys.ts";
import { NodeClient } from "#common/transport/rpc-client/node-client.ts";
import { type ClusterFile, etcdOf, prefixOf } from "#node/cluster/cluster-file.ts";
import type { EtcdClient } from "#node/cluster/etcd/client.ts";
import { ranked } from "#node/cluster/state/placement.ts";
import { reportCluster } from "#node/cluster/status/report.ts";
import { startEtcd, testClusterFile } from "#node/cluster/testing/etcd.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import type { StorageNodeOptions } from "#node/node-storage.ts";
import { randomSessionId, TestNode } from "#node/testing/node.ts";
import { DEADLINE_MS } from "../support/deadline.ts";
import { KISEKI, onCleanUp, run, tempDirectory } from "../support/harness.ts";
import { untilHousekeeping } from "./housekeeping.ts";

/** Node names, in the order in which the tenant prefers them as replicas. */
export const [FIRST, SECOND, THIRD] = ranked("t", ["a", "b", "c"]);

const keyOf = (index: number): Uint8Array => dentryKey(1, Buffer.from(String(index).padStart(16)));

export class ChangingCluster implements AsyncDisposable {
  readonly nodes = new Map<string, TestNode>();
  readonly file: ClusterFile;
  readonly #directory: string;
  readonly #etcd: EtcdClient;
  readonly #killEtcd: () => void;
  /** The size of each record that was written, by namespace. */
  readonly #written = new Map<string, number[]>();
  #tls: ReturnType<TestNode["identity"]> | undefined;

  private constructor(directory: string, file: ClusterFile, killEtcd: () => void) {
    this.#killEtcd = killEtcd;
    this.#directory = directory;
    this.file = file;
    this.#etcd = etcdOf(file);
    writeFileSync(join(directory, "cluster.json"), JSON.stringify(file), { mode: 0o600 });
  }

  /** Its only node has a data key and a record, which the log no longer has. */
  static async create(name: string, replicas: number, etcdArgs: readonly string[] = []): Promise<ChangingCluster> {
    const directory = tempDirectory("changing-");
    const etcd = await startEtcd(join(directory, "etcd"), etcdArgs);
    const endNow = (): void => etcd.process.kill("SIGKILL");
    onCleanUp({ end: endNow, endNow });
    const file = { ...(await testClusterFile(etcd.url, directory, replicas)), leaseSeconds: 60 };
    const cluster = new ChangingCluster(directory, file, endNow);
    await cluster.start(name);
    await cluster.withClient((client) => client.call("keyPut", { epoch: 1, wrapped: new Uint8Array(60) }));
    await cluster.write();
    await cluster.untilTruncated();
    return cluster;
  }

  dataDir(name: string): string {
    return join(this.#directory, name);
  }

  hasCopy(name: string, ns = "default"): boolean {
    return existsSync(join(this.dataDir(name), "tenants/t/namespaces", ns));
  }

  async start(name: string, options: Partial<StorageNodeOptions> = {}): Promise<void> {
    const cluster = { file: this.file, node: name, address: null };
    this.nodes.set(name, await TestNode.start({ dataDir: this.dataDir(name), cluster, ...options }));
  }

  async stop(name: string): Promise<void> {
    await this.nodes.get(name).node.stop();
    this.nodes.delete(name);
  }

  async withClient<T>(work: (client: NodeClient) => Promise<T>): Promise<T> {
    const nodes = [...this.nodes.values()];
    this.#tls ??= nodes[0].identity("t");
    const client = new NodeClient({
      addrs: nodes.map(({ address }) => address),
      tls: await this.#tls,
      sessionId: randomSessionId(),
      role: "meta",
      clientVersion: "test",
      requestTimeoutMs: DEADLINE_MS,
      connectTimeoutMs: DEADLINE_MS,
    });
    await client.connect();
    return await work(client).finally(() => client.close());
  }

  async write({ ns = "default", count = 1, bytes = 16 } = {}): Promise<void> {
    const written = this.#written.getOrInsert(ns, []);
    await this.withClient(async (client) => {
      for (let id = 1; id <= count; id++) {
        const put = { key: keyOf(written.length), link: 5, chunks: [], value: Buffer.alloc(bytes, written.length) };
        await client.call("commit", { ns, delta: makeDelta(id, { puts: [put] }) });
        written.push(bytes);
      }
    });
  }

  /** Whether the owner gives the data key, and every record that was written. */
  isIntact(ns = "default"): Promise<boolean> {
    return this.withClient(async (client) => {
      for (const [index, bytes] of this.#written.get(ns).entries()) {
        const [record] = (await client.call("get", { ns, keys: [keyOf(index)] })).response.records;
        if (record === null || !Buffer.alloc(bytes, index).equals(record.value)) return false;
      }
      return (await client.call("keyList", {})).response.keys.length === 1;
    });
  }

  /** In etcd, without the cluster's prefix. */
  async keys(start = ""): Promise<string[]> {
    const prefix = prefixOf(this.file);
    return (await this.#etcd.list(prefix + start, { keysOnly: true })).values.map(({ key }) => key.slice(prefix.length));
  }

  async text(key: string): Promise<string> {
    return Buffer.from((await this.#etcd.get(prefixOf(this.file) + key))?.value ?? []).toString();
  }

  untilTruncated(): Promise<void> {
    return untilHousekeeping(async () => (await this.keys("~log/")).length === 0, "the logs to be truncated");
  }

  async problems(): Promise<string> {
    return (await reportCluster(this.file)).problems.join("; ");
  }

  untilComplete(): Promise<void> {
    return untilHousekeeping(async () => !/needs|no node serves/.test(await this.problems()), "all replicas to be complete");
  }

  command(...args: string[]): ReturnType<typeof run> {
    return run(KISEKI, ["cluster", ...args, "--cluster", join(this.#directory, "cluster.json")]);
  }

  async [Symbol.asyncDispose](): Promise<void> {
    for (const name of [...this.nodes.keys()]) await this.stop(name);
    this.#etcd.close();
    this.#killEtcd();
  }
}
