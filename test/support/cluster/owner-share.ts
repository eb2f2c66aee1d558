/** Six nodes on hosts of their own, and a grant with a quota. The hosts' network counters show which of them carry a mount's bytes. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { KISEKI, runOk, TestMount, type TestMountOptions, tempDirectory } from "../harness.ts";
import { TestCluster } from "./test-cluster.ts";
import { TestNetwork } from "./test-network.ts";

const NAMES = ["a", "b", "c", "d", "e", "f"];
const WORK_TIMEOUT_MS = 600_000;
/** An even share is 17 %. */
export const OWNER_SHARE_MAX = 0.3;

export interface Files {
  readonly count: number;
  readonly bytes: number;
}

type Around = (work: () => Promise<void>, mount: TestMount) => Promise<void>;

/** Arguments: write or read, the directory, the count and the size. Each file's content follows from its path. */
const WORK = `
import os, random, sys
from concurrent.futures import ThreadPoolExecutor
mode, directory, count, size = sys.argv[1], sys.argv[2], int(sys.argv[3]), int(sys.argv[4])
def one(name):
    content = random.Random(name)
    with open(name, mode[0] + "b") as file:
        for at in range(0, size, 1 << 20):
            part = content.randbytes(min(1 << 20, size - at))
            if mode == "write": file.write(part)
            else: assert file.read(len(part)) == part, name
os.makedirs(directory, exist_ok=True)
with ThreadPoolExecutor(4) as pool: list(pool.map(one, [f"{directory}/{i}" for i in range(count)]))
`;

export class SixNodes {
  readonly cluster: TestCluster;
  readonly network: TestNetwork;
  readonly owner: string;
  readonly #grant: string;
  #runs = 0;

  private constructor(cluster: TestCluster, network: TestNetwork, owner: string, grant: string) {
    this.cluster = cluster;
    this.network = network;
    this.owner = owner;
    this.#grant = grant;
  }

  /** `serve`: more arguments of kiseki serve. */
  static async start(serve: readonly string[] = []): Promise<SixNodes> {
    const network = await TestNetwork.create([...NAMES, "etcd"]);
    const cluster = await TestCluster.start({
      names: NAMES,
      hosts: NAMES.map((name) => network.host(name)),
      etcd: { hosts: [network.host("etcd")] },
      // A failover on a busy machine would move the owner's share to another host.
      init: ["--lease", "30s"],
      serve: () => ["--transports", "tcp-direct", ...serve],
    });
    const grant = join(tempDirectory("grant-"), "grant.json");
    const issuer = ["--ca", join(cluster.node("a").dataDir, "pki"), "--data-addr", cluster.addr];
    const scope = ["--credentials", await cluster.credentials("t"), "--namespace", "default", "--expires", "2h"];
    await runOk(KISEKI, ["tenant", "grant", "t", ...issuer, ...scope, "--out", grant]);
    const nodes = new SixNodes(cluster, network, await cluster.owner(), grant);
    await nodes.limit("--bytes", "1T");
    await nodes.limit("--namespace", "default", "--bytes", "100G");
    return nodes;
  }

  async limit(...args: string[]): Promise<void> {
    const { cluster } = this;
    await runOk(KISEKI, ["tenant", "limit", "t", "--ca", join(cluster.node("a").dataDir, "pki"), "--data-addr", cluster.addr, ...args]);
  }

  mount(options: TestMountOptions = {}): Promise<TestMount> {
    return TestMount.mount({ addr: this.cluster.addr, credentials: async () => this.#grant }, options);
  }

  /**
   * Writes the files through one mount, and checks them through another. `around` wraps each of the two steps, and the bytes of
   * `prepare` before it do not count.
   * @returns the owner's share of the bytes
   */
  async shares(
    files: Files,
    options: TestMountOptions,
    around: Around = (work) => work(),
    prepare?: (mount: TestMount) => Promise<void>,
  ): Promise<{ write: number; read: number }> {
    const directory = `run${++this.#runs}`;
    const shares = { write: 0, read: 0 };
    for (const mode of ["write", "read"] as const) {
      await using mount = await this.mount(options);
      await prepare?.(mount);
      const before = this.#ownerBytes(mode);
      const args = ["-c", WORK, mode, directory, `${files.count}`, `${files.bytes}`];
      await around(async () => {
        await runOk("python3", args, { cwd: mount.path, timeoutMs: WORK_TIMEOUT_MS });
        await runOk("sync", [mount.path], { timeoutMs: WORK_TIMEOUT_MS });
      }, mount);
      shares[mode] = (this.#ownerBytes(mode) - before) / (files.count * files.bytes);
      // A killed mount would keep its reservations for a while.
      await mount.unmount();
    }
    return shares;
  }

  /** All that the owner's host has received or sent, with metadata and packet headers. The chunk store is a shared directory. */
  #ownerBytes(mode: "write" | "read"): number {
    const devices = readFileSync(`/proc/${this.cluster.node(this.owner).pid}/net/dev`, "utf8");
    const counters = /eth0:(.*)/.exec(devices)?.[1]?.trim().split(/\s+/) ?? [];
    return Number(counters[mode === "write" ? 0 : 8]);
  }
}
