/** This node's view of the cluster, for its metrics, dashboard and status. It comes from memory, so it works while etcd is down. */
import { minOf } from "#common/arrays.ts";
import { discard } from "#common/discard.ts";
import type { ClusterFile } from "../cluster-file.ts";
import type { EtcdClient } from "../etcd/client.ts";
import type { EtcdQuota } from "../layout/etcd-quota.ts";
import { Key, parseHas, STORE_OK } from "../layout/key-layout.ts";
import type { NodeLease } from "../membership/node-lease.ts";
import type { Ownership } from "../membership/ownership.ts";
import type { ShardLogs } from "../replication/shard-logs.ts";
import type { ClusterState } from "../state/cluster-state.ts";
import type { EtcdStatuses } from "./etcd-setup.ts";
import { type ClusterReport, describeCluster } from "./report.ts";

/** Replicas report their progress this often. */
const SAMPLE_MS = 2_000;
/** Poll interval for etcd's members. Each poll costs a member one TLS handshake for each node. */
const ETCD_STATUS_MS = 10_000;
/** etcd's default --quota-backend-bytes. */
const DEFAULT_QUOTA_BYTES = 2 * 1024 ** 3;

export interface ClusterView {
  /** This node's name. */
  readonly node: string;
  /** The cluster's report. Without a lease, its nodes and tenants may be stale. */
  readonly report: ClusterReport;
  readonly hasLease: boolean;
  readonly isEtcdFull: boolean;
  /** The record of recovery/backup/last-backup.ts. */
  readonly lastBackup: string | null;
  /** The tenants that this node serves. */
  readonly served: readonly string[];
  /** The number of the served tenants' changes that etcd has not confirmed yet. */
  readonly pendingChanges: number;
  /** How long the disk of each replica of the served tenants has lacked a change. */
  readonly lagSeconds: ReadonlyMap<string, number>;
}

export interface ClusterMonitorOptions {
  readonly file: ClusterFile;
  readonly node: string;
  readonly prefix: string;
  readonly etcd: EtcdClient;
  readonly state: ClusterState;
  readonly lease: NodeLease;
  readonly etcdQuota: EtcdQuota;
  readonly logs: ShardLogs;
  readonly ownership: Ownership;
  readonly replicasOf: (tenant: string) => string[];
}

/** A delta that a replica was seen to lack at `sinceMs` (performance.now()). */
interface Awaited {
  readonly replica: string;
  readonly seq: number;
  readonly sinceMs: number;
}

export class ClusterMonitor {
  readonly #options: ClusterMonitorOptions;
  /** The smallest quota that etcd's members have last told. */
  etcdQuotaBytes = DEFAULT_QUOTA_BYTES;
  #statuses: EtcdStatuses = [];
  /** The changes that are awaited from replicas, by the key in which the replica reports a namespace. */
  #awaited = new Map<string, Awaited>();

  constructor(options: ClusterMonitorOptions) {
    this.#options = options;
  }

  /** Keeps the view current, and publishes `storeFailure` (see StoreProbe) in etcd, until `stop`. */
  start(storeFailure: () => string | null, stop: AbortSignal): void {
    const repeat = (everyMs: number, work: () => void): void => {
      const timer = setInterval(work, everyMs).unref();
      stop.addEventListener("abort", () => clearInterval(timer));
      work();
    };
    repeat(SAMPLE_MS, () => this.#sampleLag());
    repeat(SAMPLE_MS, () => this.#publish(storeFailure() ?? STORE_OK));
    repeat(ETCD_STATUS_MS, () => void this.#pollEtcd());
  }

  async #pollEtcd(): Promise<void> {
    this.#statuses = await this.#options.etcd.statuses();
    const quotas = this.#statuses.flatMap(({ status }) => status?.quotaBytes ?? []).filter((bytes) => bytes > 0);
    if (quotas.length > 0) this.etcdQuotaBytes = minOf(quotas);
  }

  #publish(value: string): void {
    const { etcd, prefix, node, state, lease } = this.#options;
    const key = Key.store(node);
    if (!lease.isValid || (state.text(key) === value && state.lease(key) === lease.id)) return;
    // After a failure the key still differs, and the next turn tries again.
    etcd.txn([], [{ put: prefix + key, value, lease: lease.id }]).catch(discard);
  }

  #sampleLag(): void {
    const { node, state, logs, ownership, replicasOf } = this.#options;
    const awaited = new Map<string, Awaited>();
    for (const tenant of ownership.tenants) {
      const replicas = replicasOf(tenant).filter((replica) => replica !== node);
      for (const namespace of logs.namespaces(tenant)) {
        const { lastSeq, mark } = logs.log(tenant, namespace);
        for (const replica of replicas) {
          const key = Key.has(replica, tenant, namespace);
          const has = parseHas(state.text(key), mark.toHex());
          if (has >= lastSeq) continue;
          const before = this.#awaited.get(key);
          awaited.set(key, before !== undefined && has < before.seq ? before : { replica, seq: lastSeq, sinceMs: performance.now() });
        }
      }
    }
    this.#awaited = awaited;
  }

  /** Sends no requests, and never fails. */
  view(): ClusterView {
    const { file, node, state, lease, etcdQuota, ownership, replicasOf } = this.#options;
    const served = ownership.tenants.filter((tenant) => ownership.serving(tenant) !== null);
    const lagSeconds = new Map(served.flatMap(replicasOf).map((replica) => [replica, 0]));
    lagSeconds.delete(node);
    for (const { replica, sinceMs } of this.#awaited.values())
      lagSeconds.set(replica, Math.max(lagSeconds.get(replica) ?? 0, (performance.now() - sinceMs) / 1_000));
    return {
      node,
      report: describeCluster(file, state, this.#statuses),
      hasLease: lease.isValid,
      isEtcdFull: etcdQuota.isFull,
      lastBackup: state.text(Key.lastBackup()),
      served,
      pendingChanges: served.reduce((sum, tenant) => sum + (ownership.logOf(tenant)?.pending ?? 0), 0),
      lagSeconds,
    };
  }
}
