/** Metrics of nodes and mounts. cluster.test.ts covers a cluster's metrics, and the alerts and dashboard that use all of them. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";

let node: TestNode;
let nodePort = 0;
let nodeMetrics = "";
let mountMetrics = "";

beforeAll(async () => {
  const mountPort = await freePort();
  nodePort = await freePort();
  node = await TestNode.start({ args: ["--http", String(nodePort)] });
  const mount = await TestMount.mount(node, { args: ["-o", `http=${mountPort}`] });
  const file = join(mount.path, "file");
  await runOk("dd", ["if=/dev/urandom", `of=${file}`, "bs=1M", "count=4", "conv=fsync"]);
  await runOk("dd", [`if=${file}`, "of=/dev/null", "bs=1M", "iflag=direct"]);
  expect((await run("cat", [join(mount.path, "missing")])).status).toBe(1);
  [nodeMetrics, mountMetrics] = [await scrape(nodePort), await scrape(mountPort)];
});
afterAll(cleanUp);

test("promtool accepts the metrics of the node and of the mount", async () => {
  for (const metrics of [nodeMetrics, mountMetrics]) {
    expect(await run("promtool", ["check", "metrics"], { stdin: metrics })).toMatchObject({ status: 0, stdout: "", stderr: "" });
  }
});

test("a mount counts application requests, and its own requests to the node", () => {
  expect(sampleOf(mountMetrics, 'kiseki_fuse_operation_content_bytes_total{operation="write"}')).toBe(4 << 20);
  expect(sampleOf(mountMetrics, 'kiseki_fuse_operation_content_bytes_total{operation="read"}')).toBe(4 << 20);
  expect(sampleOf(mountMetrics, 'kiseki_fuse_operation_duration_seconds_count{operation="fsync"}')).toBe(1);
  expect(sampleOf(mountMetrics, 'kiseki_request_duration_seconds_count{operation="commit"}')).toBeGreaterThan(0);
  expect(sampleOf(mountMetrics, "kiseki_dirty_bytes")).toBe(0);
});

test("a node counts its tenants' requests, and its disk's syncs and batches", () => {
  expect(sampleOf(nodeMetrics, 'kiseki_node_request_duration_seconds_count{tenant="t",operation="commit"}')).toBeGreaterThan(0);
  expect(sampleOf(nodeMetrics, 'kiseki_node_sessions{tenant="t"}')).toBe(1);
  expect(sampleOf(nodeMetrics, "kiseki_node_sync_duration_seconds_count")).toBeGreaterThan(0);
  expect(sampleOf(nodeMetrics, "kiseki_node_commit_batches_total")).toBeGreaterThan(0);
  expect(sampleOf(nodeMetrics, "kiseki_node_disk_free_bytes")).toBeGreaterThan(0);
});

test("[PROJECT-2] a namespace has its usage, limits, snapshots, sessions and grants under its current name, also after a restart", async () => {
  const asTenant = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  const admin = (...args: string[]) => runOk(KISEKI, [...args, ...asTenant, "--ca", join(node.dataDir, "pki")]);
  const untilNumbers = async (namespace: string, wanted: Record<string, number | null>): Promise<void> => {
    const matches = (metrics: string): boolean =>
      Object.entries(wanted).every(
        ([name, value]) => sampleOf(metrics, `kiseki_node_namespace_${name}{tenant="t",namespace="${namespace}"}`) === value,
      );
    await until(async () => matches(await scrape(nodePort)), `${namespace}: ${JSON.stringify(wanted)}`);
  };
  await admin("namespace", "create", "climate", "--bytes", "64M", "--inodes", "100");
  const limits = { limit_bytes: 64 << 20, limit_inodes: 100 };
  await untilNumbers("climate", { ...limits, stored_bytes: 0, stored_inodes: 0, snapshots: 0, sessions: 0, grants: 0 });
  await untilNumbers("default", { limit_bytes: null, stored_inodes: 2, sessions: 1 });
  expect(sampleOf(await scrape(nodePort), 'kiseki_node_namespace_stored_bytes{tenant="t",namespace="default"}')).toBeGreaterThan(4 << 20);

  const mount = await TestMount.mount(node, { namespace: "climate" });
  await runOk("dd", ["if=/dev/urandom", `of=${mount.path}/file`, "bs=1M", "count=2", "conv=fsync"]);
  await runOk(KISEKI, ["snapshot", "create", mount.path, "v1"]);
  for (const label of ["kept", "revoked"])
    await admin("tenant", "grant", "t", "--namespace", "climate@v1", "--expires", "1h", "--label", label, "--out", "-");
  await untilNumbers("climate", { snapshots: 1, sessions: 1, grants: 2 });
  await mount.unmount();
  await admin("tenant", "revoke", "t", "--label", "revoked");
  await runOk(KISEKI, ["namespace", "rename", "climate", "weather", ...asTenant]);
  const { used } = JSON.parse(await admin("tenant", "limit", "t", "--namespace", "weather", "--json"));
  const numbers = { ...limits, stored_bytes: used.bytes, stored_inodes: used.inodes, snapshots: 1, sessions: 0, grants: 1 };
  await untilNumbers("weather", numbers);
  expect(await scrape(nodePort)).not.toContain("climate");
  await node.restart();
  await until(() => scrape(nodePort).then(Boolean, () => false), "the metrics");
  await untilNumbers("weather", numbers);
});

test("the alert for a namespace fires above 90 % of either limit, and outlasts a failover", async () => {
  const series = (name: string, namespace: string, instance: string, values: string) => ({
    series: `kiseki_node_namespace_${name}{tenant="t",namespace="${namespace}",instance="${instance}"}`,
    values,
  });
  const alert = (namespace: string, limit: string) => ({
    exp_labels: { severity: "warning", tenant: "t", namespace, limit },
    exp_annotations: { summary: `t/${namespace} has used 95% of its limit on ${limit}` },
  });
  const input = [
    series("stored_bytes", "moved", "a", "95x2 stale"),
    series("limit_bytes", "moved", "a", "100x2 stale"),
    series("stored_bytes", "moved", "b", "_x3 95x3"),
    series("limit_bytes", "moved", "b", "_x3 100x3"),
    series("stored_inodes", "crowded", "a", "95x6"),
    series("limit_inodes", "crowded", "a", "100x6"),
    series("stored_bytes", "fine", "a", "89x6"),
    series("limit_bytes", "fine", "a", "100x6"),
    series("stored_bytes", "unlimited", "a", "1000x6"),
  ];
  const fired = {
    eval_time: "6m",
    alertname: "KisekiNamespaceNearLimit",
    exp_alerts: [alert("moved", "bytes"), alert("crowded", "inodes")],
  };
  await expectAlerts(input, fired);
});

test("the alert for leases fires for lasting reclaims or refusals, and not for a single walk", async () => {
  const input = [
    ["reclaimed", "short", "0+60000x20"],
    ["refused", "refusing", "0+1x20"],
    ["reclaimed", "walked", "0x17 64000x3"],
  ].map(([name, instance, values]) => ({ series: `kiseki_node_${name}_leases_total{instance="${instance}"}`, values }));
  const alerts = ["short", "refusing"].map((instance) => ({
    exp_labels: { severity: "warning", instance },
    exp_annotations: { summary: `${instance}: mounts keep needing more leases than the node allows` },
  }));
  await expectAlerts(input, { eval_time: "20m", alertname: "KisekiLeasesNearLimit", exp_alerts: alerts });
});

test("the alert for backups fires for a site with an old one, with none, or without a node, and if nothing reports", async () => {
  const input = [
    ["recent", "a", "170000x50"],
    ["recent", "down", "1x10 stale"],
    ["old", "b", "1x50"],
    ["never", "c", "0x50"],
    ["silent", "d", "100000x46 stale"],
  ].map(([cluster, instance, values]) => ({
    series: `kiseki_node_full_backup_timestamp_seconds{cluster="${cluster}",instance="${instance}"}`,
    values,
  }));
  const summary = "no node reports a good full backup from the last two days";
  const alerts = ["old", "never", "silent"].map((cluster) => ({
    exp_labels: { severity: "warning", cluster },
    exp_annotations: { summary: `${summary} for ${cluster}` },
  }));
  await expectAlerts(input, { eval_time: "50h", alertname: "KisekiBackupMissing", exp_alerts: alerts }, "1h");
  const absent = { exp_labels: { severity: "warning" }, exp_annotations: { summary } };
  await expectAlerts([], { eval_time: "2h", alertname: "KisekiBackupMissing", exp_alerts: [absent] }, "1h");
});

async function expectAlerts(input: object[], fired: object, interval = "1m"): Promise<void> {
  const file = join(tempDirectory(), "test.json");
  const rules = join(import.meta.dir, "../../contrib/prometheus/kiseki.rules.yml");
  const tests = [{ interval, input_series: input, alert_rule_test: [fired] }];
  writeFileSync(file, JSON.stringify({ rule_files: [rules], evaluation_interval: interval, tests }));
  expect(await run("promtool", ["test", "rules", file])).toMatchObject({ status: 0, stderr: "" });
}
