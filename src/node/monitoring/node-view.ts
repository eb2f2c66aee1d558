/**
 * Derives the node's status from its live state, its counters (node-counts.ts) and its store probe (store-probe.ts). `kiseki status`, the
 * metrics (node-metrics.ts) and the dashboard (node-page.ts) all use it.
 */

import { setImmediate as nextTurn } from "node:timers/promises";
import { pushAll } from "#common/arrays.ts";
import { discard } from "#common/discard.ts";
import { mergeOperations, type OperationSnapshot } from "#common/metrics/operation-times.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { TEXT_MAX_LENGTH } from "#common/protocol/messages/common.ts";
import { PROBLEMS_MAX } from "#common/protocol/messages/session.ts";
import type { ClientInfo, ResponseOf } from "#common/protocol/messages.ts";
import type { Load } from "#common/transport/rpc-server/load.ts";
import type { Monitor } from "#node/cluster/member.ts";
import type { ClusterView } from "#node/cluster/status/monitor.ts";
import { DORMANT_AFTER_MS, type Sessions } from "#node/coherence/sessions/sessions.ts";
import type { DiskSpace } from "#node/disk/disk-space.ts";
import type { Findings } from "#node/health/findings.ts";
import { nodeCounts } from "#node/health/node-counts.ts";
import type { Protection } from "#node/recovery/protection.ts";
import type { TenantLimits } from "#node/space/limits.ts";
import type { Usage } from "#node/space/space-account.ts";
import { READ_AT_ONCE_MAX } from "#node/space/tenant-usage.ts";
import type { Namespace } from "#node/tenant/namespace-set.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { BusiestClients } from "./clients/busiest-clients.ts";
import type { GrantCounts } from "./grant-counts.ts";
import { serverProblems, type ViewedServers } from "./server-view.ts";
import type { StoreProbe } from "./store-probe.ts";

/** The busiest tenants have their own time series. The rest are summed as "(others)", which is not a valid tenant name. */
const TENANTS_MAX = 100;
export const OTHERS = "(others)";
/** A disk above this fill level is reported, because writes are about to be refused. */
const FULL_PART = 0.95;

export interface ViewedNode {
  readonly version: string;
  readonly cluster: string;
  readonly tenants: ReadonlyMap<string, Tenant>;
  readonly sessions: Pick<Sessions, "all" | "describe" | "recoveryProgress" | "refused">;
  readonly grants: Pick<GrantCounts, "of" | "refresh">;
  readonly busiestClients: BusiestClients;
  /** The load of a namespace, by its original name. */
  readonly loadOf: (tenant: string, ns: string) => Load | undefined;
  /** The node's chunk servers in child processes. The next two fields describe only the node's own process. */
  readonly servers: ViewedServers;
  readonly connections: () => number;
  readonly inFlight: () => number;
  readonly metadataDisk: () => DiskSpace;
  readonly rewriteGainBytes: () => number;
  readonly limits: (tenant: string) => TenantLimits;
  /** The limits, policy and revocation files that are not in force, with the reasons. */
  readonly fileProblems: () => string[];
  readonly protection: Pick<Protection, "problems" | "stoppedSweeps" | "corruptNamespaces" | "holdsStore" | "backupTimesMs">;
  /** When the last good full backup began, or null if none is known. */
  readonly lastBackupMs: (cluster: ClusterView | null) => number | null;
  readonly findings: Pick<Findings, "chunks">;
  readonly monitor: Pick<Monitor, "view">;
  /** The chunk store's probe, or null if the chunks are on the node's own disk. */
  readonly probe: Pick<StoreProbe, "failure"> | null;
}

/** One tenant's numbers, or those of several. */
export interface TenantNumbers {
  readonly tenant: string;
  readonly operations: Readonly<Record<string, OperationSnapshot>>;
  readonly sessions: number;
  readonly leases: number;
  readonly namespaces: number;
  /** The tenant's usage, or null if its shards are being read, or its chunks from an earlier release have no sizes yet. */
  readonly usage: Usage | null;
  readonly limitBytes: number | null;
  readonly limitInodes: number | null;
}

/** The tenants whose usage is being counted. With thousands of namespaces that outlasts many scrapes, which must not each start it again. */
const counting = new WeakSet<Tenant>();

/** The tenant's usage, or null if it is being counted, and a later call gets the result. */
function usageOf(tenant: Tenant): Usage | null {
  if (counting.has(tenant)) return null;
  const unread = tenant.namespaces().filter(({ shard }) => shard.totals() === null);
  try {
    const usage = unread.length > READ_AT_ONCE_MAX ? null : tenant.usage();
    if (usage instanceof Promise) usage.catch(discard);
    else if (usage !== null) return usage;
  } catch (error) {
    // A corrupt namespace is reported as such, and must not hide the other numbers.
    if (!(error instanceof NodeError)) throw error;
  }
  void count(tenant, unread);
  return null;
}

/** Reads one shard at a time, between other requests, and those with a quota first. Never rejects. */
async function count(tenant: Tenant, unread: readonly Namespace[]): Promise<void> {
  counting.add(tenant);
  const { limited = [], rest = [] } = Object.groupBy(unread, (one) => (tenant.quotas.isLimited(one) ? "limited" : "rest"));
  for (const { shard } of [...limited, ...rest]) {
    await Promise.try(() => shard.usage()).catch(discard);
    await nextTurn();
  }
  await Promise.try(() => tenant.usage()).catch(discard);
  counting.delete(tenant);
}

function numbersOf(node: ViewedNode, tenant: Tenant): TenantNumbers {
  const { bytes = null, inodes = null } = node.limits(tenant.name);
  const sessions = node.sessions.all.filter((session) => session.tenant === tenant.name);
  return {
    tenant: tenant.name,
    operations: tenant.times.snapshot(),
    sessions: sessions.length,
    leases: sessions.reduce((sum, { leaseCount }) => sum + leaseCount, 0),
    namespaces: tenant.namespaceCount,
    usage: usageOf(tenant),
    limitBytes: bytes,
    limitInodes: inodes,
  };
}

const requestsOf = ({ operations }: TenantNumbers): number =>
  Object.values(operations).reduce((sum, { latency }) => sum + latency.count, 0);

/** The tenants' figures, the busiest first. */
export function tenantNumbers(node: ViewedNode): TenantNumbers[] {
  const all = [...node.tenants.values()].map((tenant) => numbersOf(node, tenant)).sort((a, b) => requestsOf(b) - requestsOf(a));
  const others = all.splice(TENANTS_MAX);
  return others.length === 0 ? all : [...all, together(others)];
}

function together(others: readonly TenantNumbers[]): TenantNumbers {
  const sum = (of: (one: TenantNumbers) => number): number => others.reduce((total, one) => total + of(one), 0);
  return {
    tenant: OTHERS,
    operations: mergeOperations(others.map(({ operations }) => operations)),
    sessions: sum(({ sessions }) => sessions),
    leases: sum(({ leases }) => leases),
    namespaces: sum(({ namespaces }) => namespaces),
    usage: others.some(({ usage }) => usage === null)
      ? null
      : { bytes: sum(({ usage }) => usage?.bytes ?? 0), inodes: sum(({ usage }) => usage?.inodes ?? 0) },
    limitBytes: null,
    limitInodes: null,
  };
}

function fullest(spaces: DiskSpace[]): DiskSpace | null {
  return spaces.sort((a, b) => a.freeBytes / a.totalBytes - b.freeBytes / b.totalBytes)[0] ?? null;
}

/** The chunk storage or the metadata disk, whichever is fuller. */
export function diskOf(node: ViewedNode): DiskSpace {
  const metadata = node.metadataDisk();
  return fullest([chunkSpaceOf(node) ?? metadata, metadata]) ?? metadata;
}

/** The fullest disk or store with tenants' chunks; null if there is no tenant yet, or the store is unreachable. */
export function chunkSpaceOf({ tenants, probe }: ViewedNode): DiskSpace | null {
  // A hung network filesystem would block the event loop.
  if (probe !== null && probe.failure !== null) return null;
  try {
    return fullest([...tenants.values()].map(({ chunks }) => chunks.space()));
  } catch (error) {
    // A shared directory that has just gone: the next probe says so.
    if (probe === null) throw error;
    discard(error);
  }
  return null;
}

/**
 * The node's problems; empty means healthy. `cluster` is null for a single node, and for tenants, who must not learn each other's names.
 */
export function problemsOf(node: ViewedNode, cluster: ClusterView | null, isForTenant = false): string[] {
  const disk = chunkSpaceOf(node);
  const problems: string[] = [];
  if (disk !== null && disk.freeBytes < (1 - FULL_PART) * disk.totalBytes) problems.push("the disk is nearly full (chunk storage)");
  if (nodeCounts.syncFailures > 0) problems.push("a sync to disk has failed: see the node's log and dmesg");
  const storeFailure = node.probe?.failure ?? null;
  const isReported = cluster?.hasLease === true && cluster.report.chunks.reachable === false;
  if (storeFailure !== null && !isReported) problems.push(`the chunk store can't be reached: ${storeFailure}`);
  // In a cluster's report they come with each node's name.
  const own = [
    ...node.fileProblems(),
    ...(cluster?.hasLease === true ? [] : [...node.protection.problems, ...serverProblems(node.servers)]),
  ];
  // The reason can name a tenant.
  pushAll(
    problems,
    own.map((problem) => (isForTenant ? (problem.split(": ", 1)[0] ?? "") : problem)),
  );
  if (cluster?.hasLease === false) problems.push("this node has no lease in etcd, and serves nothing");
  if (cluster?.isEtcdFull === true) problems.push("etcd is at its quota: applications get ENOSPC");
  const all = [...problems, ...(cluster?.report.problems ?? []), ...(isForTenant ? [] : node.sessions.refused.problems())];
  return all.slice(0, PROBLEMS_MAX).map((problem) => problem.slice(0, TEXT_MAX_LENGTH));
}

/** The node's status for kiseki status. A null `tenant` selects all tenants. */
export async function statusOf(node: ViewedNode, tenant: string | null): Promise<ResponseOf<"nodeStatus">> {
  const { totalBytes, freeBytes } = diskOf(node);
  const own = tenant === null ? undefined : node.tenants.get(tenant);
  // Wait only for the caller's tenant: reading all shards could take too long. Report the rest even if one of them fails.
  await Promise.resolve(own?.knownUsage()).catch(discard);
  const numbers = tenant === null ? tenantNumbers(node) : own === undefined ? [] : [numbersOf(node, own)];
  const named = new Set(numbers.map((one) => one.tenant));
  const clients = lastingClients(node)
    .filter(({ silentMs }) => silentMs < DORMANT_AFTER_MS)
    .map((client) => (named.has(client.tenant) ? client.tenant : OTHERS));
  const rewriteGainBytes = tenant === null ? node.rewriteGainBytes() : 0;
  return {
    ...(rewriteGainBytes === 0 ? {} : { rewriteGainBytes }),
    upMs: Math.round(process.uptime() * 1_000),
    problems: problemsOf(node, tenant === null ? node.monitor.view() : null, tenant !== null),
    totalBytes,
    freeBytes,
    tenants: numbers.map(({ tenant: name, usage, limitBytes, namespaces, leases }) => ({
      tenant: name,
      bytes: usage?.bytes ?? null,
      inodes: usage?.inodes ?? null,
      limitBytes,
      namespaces,
      clients: clients.filter((client) => client === name).length,
      leases,
      ...recoveryOf(node, name),
    })),
  };
}

function recoveryOf({ sessions }: ViewedNode, tenant: string): Pick<ResponseOf<"nodeStatus">["tenants"][number], "recovery"> {
  const recovery = sessions.recoveryProgress(tenant);
  return recovery === null ? {} : { recovery };
}

/** A node's name in its cluster, and each tenant's owner, if any. */
export interface Membership {
  readonly node: string;
  readonly owners: readonly { readonly tenant: string; readonly owner: string | null }[];
}

/** The node's name and the tenants' owners, for kiseki status on the node's host; null outside a cluster. */
export function membershipOf({ monitor }: ViewedNode): Membership | null {
  const cluster = monitor.view();
  if (cluster === null) return null;
  const { node, report } = cluster;
  return { node, owners: report.tenants.map(({ name, owner }) => ({ tenant: name, owner })) };
}

/** Mounts and staging daemons, busiest first. */
function lastingClients({ sessions }: ViewedNode): ClientInfo[] {
  return sessions.describe(null).filter(({ kind }) => kind !== "command");
}
