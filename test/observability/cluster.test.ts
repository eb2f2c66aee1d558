/** Monitoring of a cluster, while it is healthy and while parts of it fail. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync, renameSync } from "node:fs";
import { dirname, join } from "node:path";
import type { PageData } from "#common/dashboard/page-data.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, tempDirectory } from "../support/harness.ts";
import { BrowserPage } from "../support/monitoring/browser.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";

const REPO = join(import.meta.dir, "../..");
const RULES = join(REPO, "contrib/prometheus/kiseki.rules.yml");

const ports = new Map<string, number>();
let cluster: TestCluster;
let mount: TestMount;

const metricsOf = (name: string) => scrape(ports.get(name) ?? 0);
const write = () => runOk("dd", ["if=/dev/urandom", `of=${mount.path}/file`, "bs=1M", "count=2", "conv=fsync"]);

async function untilSample(name: string, sample: string, isRight: (value: number) => boolean): Promise<void> {
  await until(async () => isRight(sampleOf(await metricsOf(name), sample) ?? Number.NaN), sample);
}

async function checkedMetrics(name: string): Promise<string> {
  const metrics = await metricsOf(name);
  expect(await run("promtool", ["check", "metrics"], { stdin: metrics })).toMatchObject({ status: 0, stdout: "", stderr: "" });
  return metrics;
}

beforeAll(async () => {
  for (const name of ["a", "b", "c", "mount"]) ports.set(name, await freePort());
  // A browser's start can stall a node on a busy machine, which must not cause a failover.
  const init = ["--lease", "10s"];
  cluster = await TestCluster.start({
    init,
    etcd: { members: 3 },
    serve: (name) => ["--http", String(ports.get(name)), "--chunk-servers", "1"],
  });
  mount = await TestMount.mount(cluster, { args: ["-o", `http=${ports.get("mount")}`] });
  await write();
  await cluster.untilHealthy();
});
afterAll(cleanUp);

test("the owner counts nodes, its tenants, commits to etcd, and etcd's members", async () => {
  const owner = await cluster.owner();
  // If the poll at the node's start has timed out, the members count as down until the next one.
  for (const url of cluster.etcd.urls) await untilSample(owner, `kiseki_etcd_member_size_bytes{member="${url}"}`, (bytes) => bytes > 0);
  const metrics = await checkedMetrics(owner);
  expect(sampleOf(metrics, 'kiseki_cluster_nodes{state="up"}')).toBe(3);
  for (const name of ["cluster_lease_valid", "cluster_owned_tenants", "node_store_up"])
    expect(sampleOf(metrics, `kiseki_${name}`), name).toBe(1);
  for (const name of [
    'cluster_owner_epoch{tenant="t"}',
    "etcd_commit_duration_seconds_count",
    "etcd_committed_changes_total",
    "etcd_committed_bytes_total",
  ])
    expect(sampleOf(metrics, `kiseki_${name}`), name).toBeGreaterThan(0);
  expect(metrics).toMatch(/^kiseki_etcd_member_up\{member="https:.*"\} 1$/m);
});

const INODES = 'kiseki_node_namespace_stored_inodes{tenant="t",namespace="default"}';

test("[PROJECT-2] only a tenant's owner has series for its namespaces", async () => {
  const owner = await cluster.owner();
  for (const name of ["a", "b", "c"]) expect(sampleOf(await metricsOf(name), INODES), name).toBe(name === owner ? 2 : null);
});

/** The names by which queries refer to the declared metrics. */
function queryable(metrics: string): Set<string> {
  return new Set(
    [...metrics.matchAll(/^# TYPE (\w+) (\w+)$/gm)].flatMap(([, name = "", type]) =>
      type === "histogram" ? [`${name}_bucket`, `${name}_sum`, `${name}_count`] : [name],
    ),
  );
}

test("alerts and the dashboard use only existing metrics, and each alert has a runbook section", async () => {
  await runOk("promtool", ["check", "rules", RULES]);
  const known = new Set([...queryable(await metricsOf(await cluster.owner())), ...queryable(await metricsOf("mount"))]);
  const dashboard = readFileSync(join(REPO, "contrib/grafana/kiseki.json"), "utf8");
  const { panels } = JSON.parse(dashboard) as { panels: { targets?: { expr: string }[] }[] };
  const rules = readFileSync(RULES, "utf8");
  const queries = [...panels.flatMap(({ targets = [] }) => targets.map(({ expr }) => expr)), ...(rules.match(/(?<=expr: ).*/g) ?? [])];
  const used = new Set(queries.flatMap((query) => query.match(/\b(?:kiseki|process)_\w+/g) ?? []));
  expect(used.size).toBeGreaterThan(20);
  expect([...used].filter((name) => !known.has(name))).toEqual([]);

  const monitoring = readFileSync(join(REPO, "docs/operate/MONITORING.md"), "utf8");
  const alarms = rules.match(/(?<=alert: ).*/g) ?? [];
  expect(alarms.length).toBeGreaterThan(0);
  expect(alarms.filter((alarm) => !monitoring.includes(`\n### ${alarm}\n`))).toEqual([]);
});

test("the dashboard of a node that only transfers chunks counts them as throughput", async () => {
  const other = (await cluster.owner()) === "a" ? "b" : "a";
  await until(async () => {
    await write();
    return ((await (await fetch(`http://127.0.0.1:${ports.get(other)}/data`)).json()) as PageData).writtenBytes > 0;
  }, "a chunk to go by it");
});

test("a node that is not the owner names the owner, labels what each part covers, and shows another node's backup", async () => {
  const owner = await cluster.owner();
  const { addr, dataDir } = cluster.node(owner);
  await runOk(KISEKI, ["backup", "--cluster", cluster.file, "--data-dir", dataDir, "--to", tempDirectory("backup-")]);
  const page = await BrowserPage.open(`http://127.0.0.1:${ports.get(owner === "a" ? "b" : "a")}/`, { width: 1180, height: 1840 });
  await page.until("window.notes?.textContent.includes('The last good full backup began')");
  await page.until("health.textContent === 'This node knows of no problem.'");
  expect(await page.value("notes.textContent")).toStartWith(`Node ${owner} (${addr}) is the owner of t:`);
  expect(await page.value("[...document.querySelectorAll('h2')].map((title) => title.textContent)")).toEqual([
    ...["Throughput", "Latency of requests", "Requests", "Space in use"].map((title) => `${title} this node`),
    ...["Nodes", "Owners", "etcd"].map((title) => `${title} whole cluster`),
    ...["Chunk servers", "Tenants", "Namespaces"].map((title) => `${title} this node`),
    "Clients whole cluster",
  ]);
  expect(await page.value("charts.innerText")).toContain("this node's metadata disk");
  await page.value("location = 'about:blank'");
});

test("kiseki status names the nodes and the owner, for a mount, a remote node and a local node", async () => {
  const owner = await cluster.owner();
  const { addr, dataDir, pid } = cluster.node(owner);
  const line = `owner ${addr}; nodes ${cluster.addr.split(",").sort().join(", ")}\n`;
  expect(await runOk(KISEKI, ["status", mount.path])).toContain(line);
  expect(JSON.parse(await runOk(KISEKI, ["status", mount.path, "--json"])).cluster.owner).toBe(addr);
  expect(await runOk(KISEKI, ["status", "--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")])).toContain(line);
  expect((await run(KISEKI, ["status"])).stdout).toContain(
    `${dataDir}, process ${pid}\n  node     ${owner}, of a cluster\n  owners   t: ${owner}\n`,
  );
});

test("the dashboard lists nodes and owners; it and the metrics show a failover and a lagging replica", async () => {
  const killed = await cluster.owner();
  await cluster.node(killed).kill();
  await write();
  const owner = await cluster.owner();
  const lag = `kiseki_cluster_replica_lag_seconds{replica="${killed}"}`;
  const page = await BrowserPage.open(`http://127.0.0.1:${ports.get(owner)}/`, { width: 1180, height: 1840 });
  await page.until(`document.getElementById('health')?.textContent.includes('node ${killed} does not run')`);
  const text = String(await page.value("document.body.innerText")).replace(/\s+/g, " ");
  expect(text).toContain(`${killed} ${cluster.node(killed).addr} down unknown - 0`);
  expect(text).toContain(`${owner} (this one) ${cluster.node(owner).addr} up reachable 1`);
  expect(text).toMatch(new RegExp(`replicas t ${owner} \\d+ [abc]`, "i"));
  await page.resize({ width: 400, height: 900 });
  await page.until("document.documentElement.scrollWidth <= innerWidth");
  const metrics = await metricsOf(owner);
  expect(sampleOf(metrics, 'kiseki_cluster_nodes{state="down"}')).toBe(1);
  expect(sampleOf(metrics, "kiseki_cluster_takeovers_total")).toBeGreaterThan(0);
  await untilSample(owner, lag, (seconds) => seconds > 0);
  await untilSample(owner, INODES.replace("inodes", "bytes"), (bytes) => bytes > 2 << 20 && bytes < 3 << 20);

  // Only the owner has the series of the lag.
  await cluster.pinTenants();
  await cluster.node(killed).restart();
  await page.until("document.getElementById('health').textContent === 'All is well.'");
  await untilSample(owner, lag, (seconds) => seconds === 0);
  expect(page.complaints).toEqual([]);
});

test("nodes detect a missing shared directory; metrics and dashboard respond without it, and without etcd", async () => {
  await mount.unmount();
  const owner = await cluster.owner();
  const chunks = join(dirname(cluster.file), "chunks");
  renameSync(chunks, `${chunks}-gone`);
  await untilSample(owner, "kiseki_node_store_up", (up) => up === 0);
  await until(async () => (await cluster.status())?.chunks.reachable === false, "a node to publish it");

  for (const url of cluster.etcd.urls) await cluster.etcd.kill(url);
  await untilSample(owner, "kiseki_cluster_lease_losses_total", (losses) => losses > 0);
  await untilSample(owner, "kiseki_cluster_lease_valid", (valid) => valid === 0);
  expect(sampleOf(await checkedMetrics(owner), "kiseki_cluster_owned_tenants")).toBe(0);
  const data = await (await fetch(`http://127.0.0.1:${ports.get(owner)}/data`)).text();
  for (const text of ["no lease in etcd", "the chunk store can't be reached", "as last heard from etcd"]) expect(data).toContain(text);
});
