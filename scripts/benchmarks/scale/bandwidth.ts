/**
 * The rates of clusters whose nodes each have a slow link, so that the links set the result, and not this machine's processors. The mounts
 * use a grant, under a quota.
 */
import { TestCluster } from "../../../test/support/cluster/test-cluster.ts";
import { TestNetwork } from "../../../test/support/cluster/test-network.ts";
import { KISEKI, runOk, TestMount } from "../../../test/support/harness.ts";
import { issueGrantFile } from "../../../test/support/node/grants.ts";
import { median } from "../median.ts";

const LINK_MBIT = 100;
const NODES = 4;
const ROUNDS = 3;
/** For each node, so that every measurement takes about 10 s. */
const MIB_PER_NODE = 112;
const SMALL_FILE_BYTES = 110_000;
const SMALL_FILE_READERS = 64;
const TIMEOUT_MS = 600_000;

/** Arguments: r or w, a directory, the number and size of its files, and the number of threads. */
const PROGRAM = `
import concurrent.futures, os, random, sys
mode, directory = sys.argv[1:3]
count, size, threads = map(int, sys.argv[3:])
def move(number):
    with open(f"{directory}/{number}", mode + "b", buffering=0) as file:
        for at in range(0, size, 1 << 20):
            part = min(1 << 20, size - at)
            assert (len(file.read(part)) if mode == "r" else file.write(os.urandom(part))) == part
if mode == "w": os.mkdir(directory)
list(concurrent.futures.ThreadPoolExecutor(threads).map(move, random.sample(range(count), count)))
if mode == "w": os.fsync(os.open(directory, os.O_RDONLY))
`;

interface Workload {
  readonly name: string;
  readonly mounts: number;
  /** null: one file for each mount. */
  readonly fileBytes: number | null;
}

const WORKLOADS: readonly Workload[] = [
  { name: "4 mounts, a stream each", mounts: 4, fileBytes: null },
  { name: "1 mount, one stream", mounts: 1, fileBytes: null },
  { name: `1 mount, 110 KB files, ${SMALL_FILE_READERS} threads`, mounts: 1, fileBytes: SMALL_FILE_BYTES },
];

interface Site {
  readonly nodes: number;
  readonly store: Parameters<typeof TestMount.mount>[0];
}

async function startSite(nodes: number): Promise<Site> {
  const names = [..."abcdefgh"].slice(0, nodes);
  const network = await TestNetwork.create([...names, "etcd"]);
  const etcd = network.host("etcd");
  const cluster = await TestCluster.start({
    names,
    hosts: names.map((name) => network.host(name)),
    etcd: { hosts: [etcd, etcd, etcd] },
    // A full link delays the renewal of the lease.
    init: ["--lease", "20s"],
  });
  const credentials = await cluster.credentials("t");
  await (await TestMount.mount(cluster)).unmount();
  const operator = ["--data-addr", cluster.addr, "--ca", `${cluster.node("a").dataDir}/pki`];
  await runOk(KISEKI, ["tenant", "limit", "t", "--namespace", "default", "--bytes", "1T", ...operator]);
  const { file } = await issueGrantFile(cluster.node("a"), credentials);
  await cluster.untilHealthy();
  for (const name of names) await network.limitRate(name, LINK_MBIT);
  return { nodes, store: { addr: cluster.addr, credentials: async () => file } };
}

/** In MiB/s, on new mounts. */
async function rate({ nodes, store }: Site, { mounts: count, fileBytes }: Workload, mode: "r" | "w", directory: string): Promise<number> {
  const mounts = await Promise.all(Array.from({ length: count }, () => TestMount.mount(store, { args: ["-o", "cache_l2_max=0"] })));
  const bytesEach = (nodes * MIB_PER_NODE * 2 ** 20) / count;
  const shape = fileBytes === null ? [1, bytesEach, 1] : [Math.round(bytesEach / fileBytes), fileBytes, SMALL_FILE_READERS];
  const startMs = performance.now();
  await Promise.all(
    mounts.map(({ path }, i) =>
      runOk("python3", ["-Ic", PROGRAM, mode, `${path}/${directory}-${i}`, ...shape.map(String)], { timeoutMs: TIMEOUT_MS }),
    ),
  );
  const seconds = (performance.now() - startMs) / 1_000;
  await Promise.all(mounts.map((mount) => mount.unmount()));
  return (nodes * MIB_PER_NODE) / seconds;
}

/** Prints a table of one node and four. They alternate, and each ratio is the median of the paired rounds. */
export async function benchBandwidth(): Promise<void> {
  const sites = [await startSite(1), await startSite(NODES)];
  console.log(`| links of ${LINK_MBIT} Mbit/s | | 1 node, MiB/s | ${NODES} nodes, MiB/s | ratio |\n|---|---|--:|--:|--:|`);
  for (const [number, workload] of WORKLOADS.entries()) {
    const pairs = { w: [] as number[][], r: [] as number[][] };
    for (let round = 0; round < ROUNDS; round++) {
      for (const mode of ["w", "r"] as const) {
        const pair: number[] = [];
        for (const site of sites) pair.push(await rate(site, workload, mode, `${number}-${round}`));
        pairs[mode].push(pair);
      }
    }
    for (const [mode, label] of [
      ["r", "read"],
      ["w", "write"],
    ] as const) {
      const rates = sites.map((_, i) => median(pairs[mode].map((pair) => pair[i] ?? Number.NaN)).toFixed(1));
      const ratio = median(pairs[mode].map(([one = Number.NaN, many = Number.NaN]) => many / one));
      console.log(`| ${workload.name} | ${label} | ${rates.join(" | ")} | ${ratio.toFixed(2)} |`);
    }
  }
}
