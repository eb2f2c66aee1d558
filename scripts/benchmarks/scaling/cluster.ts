/**
 * Compares a cluster with a single node, on this machine: creates, fsyncs and stats per second, and their CPU time by process.
 * The cluster has three nodes and three etcd members, which sync to disk. Chunks are in a directory. docs/reference/SCALING.md interprets
 * the numbers.
 *
 * It then measures etcd alone, which is the upper bound. A second benchmark measures how long a create waits when the owner is killed or drained.
 */
import { randomBytes } from "node:crypto";
import { join } from "node:path";
import { etcdOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { BATCH_MAX_BYTES } from "#node/cluster/replication/tenant-log.ts";
import { TestCluster } from "#test/support/cluster/test-cluster.ts";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "#test/support/harness.ts";
import { figure, markdownTable } from "../harness/report.ts";
import { cpuMicroseconds } from "./cpu-time.ts";

const PHASES = [
  { name: "create 4 KiB, 1 thread", what: "create", threads: 1 },
  { name: "create 4 KiB, 16 threads", what: "create", threads: 16 },
  { name: "create empty, 16 threads", what: "empty", threads: 16 },
  { name: "append 512 B + fdatasync", what: "append", threads: 1 },
  { name: "append 512 B + fdatasync, 32 threads", what: "append", threads: 32 },
  { name: "overwrite 512 B + fdatasync", what: "overwrite", threads: 1 },
  { name: "stat, nothing cached", what: "stat", threads: 1 },
] as const;

/** Of each figure, and of the warm-up. */
const SECONDS = 4;
/** Nodes write a phase's changes to their databases after it has ended, which must not count for the next phase. */
const SETTLE_MS = 3_000;
/** The approximate size of the log entry for a 512-byte append. */
const SMALL_ENTRY_BYTES = 1_024;
/** Runs per kind of failover. Creates start a second before each failover, and last for the seconds given below. */
const TAKEOVERS = 3;
const TAKEOVER_SECONDS = "4";
/** The options of `kiseki cluster init`: none, and those of the manual's examples. */
const LEASES = { default: [], "--lease 10s": ["--lease", "10s"] };
const ETCD = { members: 3, syncs: true } as const;

interface Figures {
  readonly perSecond: number;
  /** CPU microseconds per operation, by kind of process. */
  readonly cpu: Readonly<Record<string, number>>;
}

async function measure(
  program: string,
  node: Pick<TestNode, "addr" | "credentials">,
  processes: () => Promise<Record<string, number[]>>,
): Promise<Map<string, Figures>> {
  const figures = new Map<string, Figures>();
  let mount = await TestMount.mount(node);
  const directoryFor = async (name: string): Promise<string> => {
    const directory = join(mount.path, name);
    await runOk("mkdir", ["-p", directory]);
    return directory;
  };
  for (const what of ["create", "append"]) await runOk(program, [await directoryFor("warm"), what, "16", String(SECONDS)]);
  for (const { name, what, threads } of PHASES) {
    if (what === "stat") {
      await mount.unmount();
      mount = await TestMount.mount(node);
    }
    // One of 16 threads creates too few files: their stats can take less than a tick of CPU time.
    const directory = await directoryFor(what === "stat" ? "create-1" : `${what}-${threads}`);
    await runOk("sync", ["-d", mount.path]);
    await Bun.sleep(SETTLE_MS);
    const known = { client: [mount.pid], ...(await processes()) };
    const cpu = (): number[] => Object.values(known).map((pids) => pids.reduce((sum, pid) => sum + cpuMicroseconds(pid), 0) / pids.length);
    const before = cpu();
    const [count = 0, seconds = 0] = (await runOk(program, [directory, what, String(threads), String(SECONDS)])).split(" ").map(Number);
    const after = cpu();
    const spent = Object.keys(known).map((who, i) => [who, ((after[i] ?? 0) - (before[i] ?? 0)) / count]);
    figures.set(name, { perSecond: count / seconds, cpu: Object.fromEntries(spent) });
  }
  await mount.unmount();
  return figures;
}

/** Sequential transactions per second, each with a value of `bytes` bytes. */
async function etcdAlone(cluster: TestCluster, bytes: number): Promise<number> {
  const etcd = etcdOf(readClusterFile(cluster.file));
  await etcd.findLeader();
  const value = randomBytes(bytes);
  let count = 0;
  for (const endMs = performance.now() + 1_000 * SECONDS; performance.now() < endMs; count++)
    await etcd.txn([], [{ put: `bench/${count}`, value }]);
  etcd.close();
  return count / SECONDS;
}

/** For each run, the longest create in seconds while `remove` removes the owner. */
async function pauses(program: string, cluster: TestCluster, remove: (owner: string) => Promise<unknown>): Promise<string> {
  const mount = await TestMount.mount(cluster, { args: ["-o", "wsync"] });
  const longest: string[] = [];
  for (let i = 0; i < TAKEOVERS; i++) {
    await cluster.untilHealthy();
    const owner = await cluster.owner();
    const directory = (await runOk("mktemp", ["-d", "-p", mount.path])).trim();
    const [printed] = await Promise.all([
      runOk(program, [directory, "empty", "1", TAKEOVER_SECONDS]),
      Bun.sleep(1_000).then(() => remove(owner)),
    ]);
    longest.push(Number(printed.split(" ")[2]).toFixed(2));
    await cluster.node(owner).restart();
  }
  await mount.unmount();
  return longest.join(", ");
}

async function compileProgram(): Promise<string> {
  const program = join(tempDirectory("bench-"), "bench-cluster");
  await runOk("cc", ["-O2", "-pthread", "-o", program, join(import.meta.dir, "cluster.c")]);
  return program;
}

export async function benchFailover(): Promise<string> {
  const lines: string[][] = [];
  for (const [lease, init] of Object.entries(LEASES)) {
    const [program, cluster] = [await compileProgram(), await TestCluster.start({ etcd: ETCD, init })];
    const killed = await pauses(program, cluster, (owner) => cluster.node(owner).kill());
    lines.push([lease, killed, await pauses(program, cluster, (owner) => cluster.command("drain", owner))]);
    await cleanUp();
  }
  return markdownTable(["lease", "longest create (wsync), owner killed, s", "owner drained, s"], lines);
}

export async function benchCluster(): Promise<string> {
  const program = await compileProgram();
  const node = await TestNode.start();
  const alone = await measure(program, node, async () => ({ node: [node.pid] }));
  await node.stop();
  const cluster = await TestCluster.start({ etcd: ETCD });
  const together = await measure(program, cluster, async () => {
    const owner = await cluster.owner();
    const members = (await cluster.status())?.etcd ?? [];
    const pids = (leader: boolean) =>
      members.filter((member) => member.leader === leader).map(({ endpoint }) => cluster.etcd.pid(endpoint));
    const replicas = [...cluster.nodes].filter(([name]) => name !== owner).map(([, { pid }]) => pid);
    return { owner: [cluster.node(owner).pid], replica: replicas, "etcd's leader": pids(true), "etcd's follower": pids(false) };
  });
  const cellsOf = (of: Figures | undefined): string[] =>
    of === undefined
      ? []
      : [
          figure(of.perSecond),
          Object.values(of.cpu)
            .map((value) => figure(value))
            .join("; "),
        ];
  const lines = PHASES.map(({ name }) => [name, ...cellsOf(alone.get(name)), ...cellsOf(together.get(name))]);
  const head = ["", "one node /s", "CPU us: client; node", "cluster /s", "CPU us: client; owner; replica; etcd's leader; follower"];
  const report = [markdownTable(head, lines), ""];
  for (const bytes of [SMALL_ENTRY_BYTES, BATCH_MAX_BYTES])
    report.push(`etcd alone, values of ${bytes / 1_024} KiB: ${figure(await etcdAlone(cluster, bytes))} transactions/s`);
  return report.join("\n");
}
