/**
 * The rates of clusters whose nodes each have a slow link, so that the links set the result, and not this machine's processors. The mounts
 * use a grant, under a quota.
 */
import { TestCluster } from "#test/support/cluster/test-cluster.ts";
import { TestNetwork } from "#test/support/cluster/test-network.ts";
import { KISEKI, runOk, TestMount } from "#test/support/harness.ts";
import { issueGrantFile } from "#test/support/node/grants.ts";
import { figure, markdownTable, ratio } from "../harness/report.ts";
import { pairedRatio, quartilesOf } from "../harness/results.ts";
import { inOrder } from "../harness/rounds.ts";
import { moveFiles, SMALL_FILE_BYTES, SMALL_FILE_THREADS } from "./move-files.ts";

const LINK_MBIT = 100;
const NODES = 4;
const ROUNDS = 3;
/** For each node, so that every measurement takes about 7 s. */
const MIB_PER_NODE = 80;

interface Workload {
  readonly name: string;
  readonly mounts: number;
  /** null: one file for each mount. */
  readonly fileBytes: number | null;
}

const WORKLOADS: readonly Workload[] = [
  { name: "4 mounts, a stream each", mounts: 4, fileBytes: null },
  { name: "1 mount, one stream", mounts: 1, fileBytes: null },
  { name: `1 mount, 110 KB files, ${SMALL_FILE_THREADS} threads`, mounts: 1, fileBytes: SMALL_FILE_BYTES },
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
  const files =
    fileBytes === null
      ? { count: 1, bytes: bytesEach, threads: 1 }
      : { count: Math.round(bytesEach / fileBytes), bytes: fileBytes, threads: SMALL_FILE_THREADS };
  const startMs = performance.now();
  await Promise.all(mounts.map(({ path }, i) => moveFiles(mode, `${path}/${directory}-${i}`, files)));
  const seconds = (performance.now() - startMs) / 1_000;
  await Promise.all(mounts.map((mount) => mount.unmount()));
  return (nodes * MIB_PER_NODE) / seconds;
}

export async function benchBandwidth(): Promise<string> {
  const sites = [await startSite(1), await startSite(NODES)];
  const lines: string[][] = [];
  for (const [number, workload] of WORKLOADS.entries()) {
    const samples = sites.map((site) => ({ site, r: [] as number[], w: [] as number[] }));
    for (let round = 0; round < ROUNDS; round++)
      for (const mode of ["w", "r"] as const)
        for (const sample of inOrder(samples, round)) sample[mode].push(await rate(sample.site, workload, mode, `${number}-${round}`));
    for (const mode of ["r", "w"] as const) {
      const [one, several] = samples.map((sample) => sample[mode]);
      const figures = [one, several].map((values) => figure(quartilesOf(values).median));
      lines.push([workload.name, mode === "r" ? "read" : "write", ...figures, ratio(pairedRatio(several, one).median)]);
    }
  }
  return markdownTable([`links of ${LINK_MBIT} Mbit/s`, "", "1 node, MiB/s", `${NODES} nodes, MiB/s`, "ratio"], lines, 2);
}
