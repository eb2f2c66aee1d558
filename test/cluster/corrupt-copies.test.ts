/** A corrupt copy of the metadata costs no reader its data while another node's is intact, and is replaced from that one. */
import { Database } from "bun:sqlite";
import { afterEach, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { etcdOf, prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { readKeys } from "#node/cluster/state/read-keys.ts";
import type { ClusterReport } from "#node/cluster/status/report.ts";
import { sh, snapshot } from "../snapshots/support.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, type TestNode } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { corruptInlineFile, INLINE_BYTES, shardFile } from "../support/node/corrupt-shard.ts";
import { untilHousekeeping } from "./housekeeping.ts";

afterEach(cleanUp);

const FOUND = "a metadata record fails its checksum";
const REPLACED = "this node has a new copy of the namespace";
const [OLD, NEW] = [0, 1].map(() => randomBytes(INLINE_BYTES / 2).toString("hex"));
/** A node begins its scrub 10 s after its start. */
const BEFORE_SCRUB_MS = 8_000;

/** Waits without running `kiseki cluster status` for each check. */
function untilReported(cluster: TestCluster, holds: (report: ClusterReport) => boolean, what: string): Promise<void> {
  return untilHousekeeping(() => cluster.report().then((report) => report !== null && holds(report)), what);
}

/** The nodes to which no tenant returns now. */
async function nodesOnProbation(cluster: TestCluster): Promise<string[]> {
  const file = readClusterFile(cluster.file);
  const etcd = etcdOf(file);
  const { state } = await readKeys(etcd, prefixOf(file), [Key.health.below()]).finally(() => etcd.close());
  return [...cluster.nodes.keys()].filter((node) => JSON.parse(state.text(Key.health(node)) ?? "{}").isOnProbation);
}

const isHealthy = ({ problems }: ClusterReport): boolean => problems.length === 0;
const isReplicated = ({ tenants }: ClusterReport): boolean => tenants.every(({ replicas }) => replicas.every(({ behind }) => behind === 0));

/** Tenant t has d/f with the content NEW, and its snapshot v1 has it with OLD. */
async function clusterWithFile(names: string[]): Promise<TestCluster> {
  // No failover may come from a slow machine.
  const cluster = await TestCluster.start({ names, init: ["--lease", "10s"] });
  const mount = await TestMount.mount(cluster);
  await sh(mount, `mkdir d e; printf ${OLD} > d/f`);
  await snapshot("create", mount, "v1");
  await sh(mount, `printf ${NEW} > d/f; sync d/f`);
  await mount.unmount();
  await untilReported(cluster, (report) => isHealthy(report) && isReplicated(report), "the replicas to have every change");
  return cluster;
}

/** @returns a test for a message in the node's log since the restart */
async function corrupt(node: TestNode, table: "records" | "history", ...args: string[]): Promise<(message: string) => boolean> {
  await node.stop();
  corruptInlineFile(node, table);
  rmSync(join(node.dataDir, "scrub.json"), { force: true });
  const start = node.log().length;
  await node.restart("SIGTERM", args);
  return (message) => node.log().includes(message, start);
}

const NO_SCRUB = ["--scrub-rate", "0"];
const verify = ({ file, nodes }: TestCluster) =>
  run(KISEKI, ["serve", "--verify", "--cluster", file, "--data-dir", nodes.get("a")?.dataDir ?? ""]);

test("[SNAP-5, CHECK-2, CLUSTER-9] a corrupt replica is found by a reader, by --verify or by the scrub, and replaced during writes", async () => {
  const cluster = await clusterWithFile(["a", "b"]);
  const owner = await cluster.owner();
  const name = owner === "a" ? "b" : "a";
  const replica = cluster.node(name);

  let hasLogged = await corrupt(replica, "history", ...NO_SCRUB);
  // Every second mount chooses the replica, and uses it once it is connected.
  await until(async () => {
    const reader = await TestMount.mount(cluster, { args: ["-o", "snapshot=v1"] });
    expect(await sh(reader, "ls e; sleep 0.3; test -e none || sleep 0.3; cat d/f")).toBe(OLD);
    await reader.unmount();
    return hasLogged(FOUND);
  }, "a reader of the replica");
  await until(() => hasLogged(REPLACED));

  hasLogged = await corrupt(replica, "records", ...NO_SCRUB);
  const line = new RegExp(`^tenant t: namespace default: replica ${name}: record \\w+ \\(inode \\d+\\): checksum mismatch\n`);
  expect(await verify(cluster)).toMatchObject({ status: 1, stdout: expect.stringMatching(line) });
  await until(() => hasLogged(REPLACED));

  hasLogged = await corrupt(replica, "history");
  const scrubIsNear = Bun.sleep(BEFORE_SCRUB_MS);
  await using mount = await TestMount.mount(cluster);
  await scrubIsNear;
  let written = 0;
  await until(async () => {
    await sh(mount, `echo ${++written} >> e/log; sync e/log`);
    return hasLogged(REPLACED);
  }, "the scrub");
  expect(hasLogged(FOUND)).toBe(true);
  await untilReported(cluster, isHealthy, "the cluster to be healthy");
  expect([await cluster.owner(), (await verify(cluster)).status]).toEqual([owner, 0]);

  await cluster.command("drain", owner);
  await using old = await TestMount.mount(cluster, { args: ["-o", "snapshot=v1"] });
  await using fresh = await TestMount.mount(cluster);
  expect([await sh(old, "cat d/f"), await sh(fresh, "wc -l < e/log; cat d/f")]).toEqual([OLD, `${written}\n${NEW}`]);
  await Promise.all([mount, old, fresh].map((each) => each.unmount()));
});

test("[CLUSTER-9, CLUSTER-17] an owner that meets a corrupt record hands the tenant to an intact replica, and the read succeeds", async () => {
  const cluster = await clusterWithFile(["a", "b"]);
  const first = await cluster.owner();
  const second = first === "a" ? "b" : "a";
  const hasLogged = await corrupt(cluster.node(second), "records", ...NO_SCRUB);
  await cluster.command("drain", first);
  await cluster.pinTenants();
  const restartedAt = cluster.node(first).log().length;
  await cluster.node(first).restart();
  await untilReported(cluster, isHealthy, "the cluster to be healthy");
  expect(await cluster.owner()).toBe(second);

  const mount = await TestMount.mount(cluster);
  expect(await sh(mount, "cat d/f")).toBe(NEW);
  expect(hasLogged(FOUND)).toBe(true);
  await until(() => cluster.node(first).log().includes("this node serves the tenant", restartedAt), "the intact replica to have served");
  await until(() => hasLogged(REPLACED));
  await untilReported(cluster, isHealthy, "the cluster to be healthy");
  expect([await cluster.owner(), await nodesOnProbation(cluster)]).toEqual([first, [second]]);
  expect(await verify(cluster)).toMatchObject({ status: 0 });
  await mount.unmount();
});

/** Zeroes the only page of a small table while the node is stopped. @returns like corrupt */
async function zeroTable(node: TestNode, table: string): Promise<(message: string) => boolean> {
  await node.stop();
  const file = shardFile(node);
  const db = new Database(file);
  const page = db.query<{ rootpage: number }, [string]>("SELECT rootpage FROM sqlite_schema WHERE name = ?").get(table)?.rootpage ?? 0;
  db.close(true);
  writeFileSync(file, readFileSync(file).fill(0, (page - 1) * PAGE_BYTES, page * PAGE_BYTES));
  const start = node.log().length;
  await node.restart("SIGTERM", NO_SCRUB);
  return (message) => node.log().includes(message, start);
}

longTest(
  "[CLUSTER-9] a write that meets a bad page is applied once by an intact replica, and a replica that meets one is replaced",
  async () => {
    const cluster = await clusterWithFile(["a", "b"]);
    const first = await cluster.owner();
    const second = first === "a" ? "b" : "a";
    const ownerHasLogged = await zeroTable(cluster.node(second), "chunk_sums");
    await cluster.command("drain", first);
    await cluster.node(first).restart();
    await untilHousekeeping(async () => (await cluster.report())?.tenants[0]?.replicas.length === 2, "both replicas");
    await cluster.pinTenants();
    const restartedAt = cluster.node(first).log().length;

    await using mount = await TestMount.mount(cluster);
    await sh(mount, "seq 100000 >> e/log; sync e/log");
    await until(() => ownerHasLogged(REPLACED));
    expect(ownerHasLogged(`${shardFile(cluster.node(second))}: page `)).toBe(true);
    expect(cluster.node(first).log().slice(restartedAt)).toContain("this node serves the tenant");
    await cluster.pinTenants();
    await untilReported(cluster, (report) => isHealthy(report) && isReplicated(report), "the cluster to be healthy");

    const replicaHasLogged = await zeroTable(cluster.node(second), "applied");
    await sh(mount, "seq 100000 >> e/log; sync e/log");
    await until(() => replicaHasLogged(REPLACED));
    await untilReported(cluster, (report) => isHealthy(report) && isReplicated(report), "the cluster to be healthy");
    await cluster.command("drain", first);
    await using fresh = await TestMount.mount(cluster);
    expect([await sh(fresh, "wc -l < e/log"), (await verify(cluster)).status]).toEqual(["200000\n", 0]);
  },
);

test("[CLUSTER-9] a corrupt owner seeds a new replica only if no copy is intact, and both fail the status until the file is deleted", async () => {
  const cluster = await clusterWithFile(["a", "b"]);
  // A new replica needs no copy while etcd has the whole log.
  await untilHousekeeping(async () => (await cluster.etcd.keys()).includes("/base/t/default"), "the log to be truncated");
  await cluster.node("b").stop();
  await corrupt(cluster.node("a"), "records", ...NO_SCRUB);
  await until(async () => (await cluster.owner()) === "a");
  await cluster.pinTenants();
  await cluster.node("b").restart();
  await cluster.add("c");
  await until(() => ["a", "c"].every((name) => cluster.node(name).log().includes(REPLACED)));
  expect(cluster.node("c").log()).toMatch(/the owner's copy of the namespace is corrupt.*"from":"b"/s);
  // A return home would fail a verification that is starting.
  await cluster.pinTenants();
  await untilReported(cluster, isHealthy, "the cluster to be healthy");
  expect(await verify(cluster)).toMatchObject({ status: 0 });

  for (const name of ["b", "c"]) {
    await cluster.node(name).stop();
    await cluster.command("remove", name);
  }
  const hasLogged = await corrupt(cluster.node("a"), "records", ...NO_SCRUB);
  await cluster.add("d");
  await until(() => cluster.node("d").log().includes(REPLACED));
  expect(await cluster.etcd.keys()).toContain("/corrupt/d/t/default");
  const problems = ["a", "d"].map((name) => `node ${name}: metadata is corrupt: see the node's log, and run kiseki fsck on t/default`);
  await untilReported(cluster, (report) => Bun.deepEquals(report.problems.toSorted(), problems), "both nodes to report it");
  await until(async () => Bun.deepEquals((await cluster.status())?.problems.toSorted(), problems), "the command to show it");
  const mount = await TestMount.mount(cluster);
  expect(hasLogged("it hands the tenant to a fit replica")).toBe(false);
  await sh(mount, "rm d/f");
  await mount.unmount();
  await untilReported(cluster, isHealthy, "the cluster to be healthy");
  expect(await verify(cluster)).toMatchObject({ status: 0 });
});

test("[TRUST-9] a node with a database that does not open serves the other namespaces, until an intact replica returns", async () => {
  const cluster = await clusterWithFile(["a", "b"]);
  await runOk(KISEKI, ["namespace", "create", "other", "--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")]);
  const [a, b] = [cluster.node("a"), cluster.node("b")];
  await b.stop();
  // This change stays in the log, so that a opens the database at its start.
  const before = await TestMount.mount(cluster);
  await sh(before, "mkdir last");
  await before.unmount();
  await a.stop();
  writeFileSync(shardFile(a), Buffer.alloc(4_096, 1), { flag: "r+" });
  await a.restart();
  await using other = await TestMount.mount(cluster, { namespace: "other" });
  await sh(other, "seq 100000 > f; sync f");
  await b.restart();
  await until(() => a.log().includes(REPLACED));
  await using mount = await TestMount.mount(cluster);
  expect(await sh(mount, "ls last; cat d/f")).toBe(NEW);
});
