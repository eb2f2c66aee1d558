/** A cluster node's additions to ../../monitoring/node-metrics.ts. Labels are nodes, etcd members, and a bounded number of tenants. */

import { by, type PrometheusPage, type Sample } from "#common/metrics/prometheus-page.ts";
import { clusterCounts } from "#node/health/cluster-counts.ts";
import { CAUSES } from "../state/node-health.ts";
import type { ClusterView } from "./monitor.ts";
import { nodeState } from "./report.ts";

const one = (value: number | boolean): Sample[] => [[{}, Number(value)]];

/** `named` has the tenants that have time series of their own. */
export function addClusterMetrics(page: PrometheusPage, view: ClusterView, named: ReadonlySet<string>): void {
  const { nodes, tenants } = view.report;
  const states = { up: 0, draining: 0, down: 0 };
  for (const node of nodes) states[nodeState(node)]++;
  page.gauge("kiseki_cluster_node_info", "The name of this node in its cluster. Always 1.", [[{ node: view.node }, 1]]);
  page.gauge("kiseki_cluster_nodes", "Nodes of the cluster by state, as last read from etcd.", by("state", states));
  // Every node reports on all, because Prometheus may not reach the unfit one.
  page.gauge(
    "kiseki_cluster_unfit_nodes",
    "Nodes that are unfit to own tenants, by cause, as last read from etcd.",
    Object.keys(CAUSES).map((cause) => [{ cause }, nodes.filter(({ unfit }) => unfit?.includes(cause)).length]),
  );
  page.gauge("kiseki_cluster_lease_valid", "1 while this node holds its lease in etcd; without it, it serves nothing.", one(view.hasLease));
  page.counter("kiseki_cluster_lease_losses_total", "Lease renewals that did not succeed in time.", one(clusterCounts.leaseLosses));
  page.gauge("kiseki_cluster_owned_tenants", "Tenants that this node serves.", one(view.served.length));
  page.gauge("kiseki_cluster_ownerless_tenants", "Tenants that no node serves.", one(tenants.filter(({ owner }) => owner === null).length));
  page.gauge(
    "kiseki_cluster_owner_epoch",
    "For tenants that this node serves: etcd's revision at which it became the owner.",
    tenants.filter(({ name }) => named.has(name) && view.served.includes(name)).map(({ name, epoch }) => [{ tenant: name }, epoch]),
  );
  page.counter("kiseki_cluster_takeovers_total", "Times that this node began to serve a tenant.", one(clusterCounts.takeovers));
  page.counter("kiseki_cluster_takeover_failures_total", "Times that a change of owner failed here.", one(clusterCounts.takeoverFailures));
  page.gauge(
    "kiseki_cluster_replica_lag_seconds",
    "Replication lag of each replica, for the tenants that this node serves.",
    by("replica", Object.fromEntries(view.lagSeconds)),
  );
  page.gauge(
    "kiseki_cluster_incomplete_replicas",
    "Replicas of tenants that need a copy or keys from the owner before a failover to them is possible.",
    one(tenants.flatMap(({ replicas }) => replicas).filter(({ lost, lacksKeys }) => lost > 0 || lacksKeys).length),
  );
  addEtcdMetrics(page, view);
}

function addEtcdMetrics(page: PrometheusPage, { report, pendingChanges, isEtcdFull }: ClusterView): void {
  const { commits, committedChanges, committedBytes, commitFailures } = clusterCounts;
  page.histogram("kiseki_etcd_commit_duration_seconds", "Time until etcd confirmed a batch of changes.", [[{}, commits.snapshot()]]);
  page.counter("kiseki_etcd_committed_changes_total", "Keys put or deleted in etcd.", one(committedChanges));
  page.counter("kiseki_etcd_committed_bytes_total", "Bytes of values committed to etcd.", one(committedBytes));
  page.counter("kiseki_etcd_commit_failures_total", "Attempts to commit a batch that failed or got no response.", one(commitFailures));
  page.gauge("kiseki_etcd_pending_changes", "Changes that are queued for etcd or in flight.", one(pendingChanges));
  page.gauge("kiseki_etcd_full", "1 while etcd is at its quota although it was defragmented.", one(isEtcdFull));
  const each = (field: "alive" | "leader" | "bytes" | "quotaBytes"): Sample[] =>
    report.etcd.filter((member) => member[field] !== null).map((member) => [{ member: member.endpoint }, Number(member[field])]);
  page.gauge("kiseki_etcd_member_up", "1 when the member responded to this node's last status request.", each("alive"));
  page.gauge("kiseki_etcd_member_leader", "1 for etcd's leader.", each("leader"));
  page.gauge("kiseki_etcd_member_size_bytes", "Size of the member's database, which counts against etcd's quota.", each("bytes"));
  page.gauge("kiseki_etcd_member_quota_bytes", "The member's quota; absent if the member does not report it.", each("quotaBytes"));
  page.gauge(
    "kiseki_etcd_corrupt",
    "1 while etcd's CORRUPT alarm is active.",
    one(report.etcd.some(({ alarms }) => alarms.includes("CORRUPT"))),
  );
}
