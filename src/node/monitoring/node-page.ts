/** The data of the node's dashboard. */

import { tabulate } from "#common/dashboard/columns.ts";
import type { PageCounters, PageData, PageTable } from "#common/dashboard/page-data.ts";
import { mergeOperations } from "#common/metrics/operation-times.ts";
import { UNKNOWN_SPACE } from "#node/chunks/objects/object-place.ts";
import { clusterTables } from "#node/cluster/status/tables.ts";
import type { DiskSpace } from "#node/disk/disk-space.ts";
import { listNamespaces, type NamespaceListing } from "./namespace-numbers.ts";
import { nodeBanner } from "./node-banner.ts";
import { chunkSpaceOf, diskOf, type TenantNumbers, tenantNumbers, type ViewedNode } from "./node-view.ts";
import { serverTables, withServers } from "./server-view.ts";

/** The most namespaces on the dashboard. The metrics have more. */
const NAMESPACES_MAX = 50;
/** The operations that upload and download content. */
const PUTS = ["chunkPut", "rdmaPut"];
const GETS = ["chunkGet", "rdmaGet"];

export function nodeCounters(node: ViewedNode): PageCounters {
  const operations = mergeOperations([...node.tenants.values()].map(({ times }) => times.snapshot()));
  const bytes = (names: readonly string[]): number => names.reduce((sum, name) => sum + (operations[name]?.bytes ?? 0), 0);
  const { counts, requests } = withServers(node.servers);
  return {
    // The start time must not vary, because the dashboard takes a new one for a restart.
    startedAt: Math.round(performance.timeOrigin),
    readBytes: bytes(GETS) + counts.carriedOutBytes,
    writtenBytes: bytes(PUTS) + counts.carriedInBytes,
    latency: latencyOf([...Object.values(operations), ...Object.values(requests)]),
    cache: null,
    space: spaceOf(node),
  };
}

/** The node's own disk, and the chunk store if that is elsewhere and tells its size. */
function spaceOf(node: ViewedNode): PageCounters["space"] {
  const line = (name: string, { totalBytes, freeBytes }: DiskSpace) => ({ name, usedBytes: totalBytes - freeBytes, totalBytes });
  if (node.probe === null) return [line("this node's disk", diskOf(node))];
  const store = chunkSpaceOf(node) ?? UNKNOWN_SPACE;
  const ofStore = store.totalBytes === UNKNOWN_SPACE.totalBytes ? [] : [line("shared chunk store", store)];
  return [line("this node's metadata disk", node.metadataDisk()), ...ofStore];
}

export async function nodePage(node: ViewedNode): Promise<PageData> {
  const [clients] = await Promise.all([node.busiestClients.table(), node.servers.refresh(), node.grants.refresh()]);
  const tenants = tenantNumbers(node);
  const namespaces = listNamespaces(node, NAMESPACES_MAX);
  const cluster = node.monitor.view();
  const scoped = (scope: NonNullable<PageTable["scope"]>, tables: PageTable[]): PageTable[] =>
    cluster === null ? tables : tables.map((table) => ({ ...table, scope }));
  return {
    kind: "node",
    name: cluster === null ? node.cluster : `${cluster.node} of ${node.cluster}`,
    version: node.version,
    ...nodeBanner(node, cluster, tenants, namespaces.listed),
    ...nodeCounters(node),
    tables: [
      ...scoped("whole cluster", cluster === null ? [] : clusterTables(cluster)),
      ...scoped("this node", [...serverTables(node.servers), tenantTable(tenants, cluster === null), namespaceTable(namespaces)]),
      ...scoped("whole cluster", [clients]),
    ],
  };
}

function tenantTable(tenants: readonly TenantNumbers[], isAlone: boolean): PageTable {
  return {
    title: "Tenants",
    empty: isAlone ? "No tenant has connected yet." : "This node serves no tenant now.",
    ...tabulate(tenants, [
      ["tenant", "text", ({ tenant }) => tenant],
      ["stored", "bytes", ({ usage }) => usage?.bytes ?? null],
      ["limit", "bytes", ({ limitBytes }) => limitBytes],
      ["files and directories", "count", ({ usage }) => usage?.inodes ?? null],
      ["namespaces", "count", ({ namespaces }) => namespaces],
      ["sessions", "count", ({ sessions }) => sessions],
    ]),
  };
}

function namespaceTable({ listed, omitted }: NamespaceListing): PageTable {
  return {
    title: omitted === 0 ? "Namespaces" : `Namespaces: the fullest and largest ${NAMESPACES_MAX} of ${NAMESPACES_MAX + omitted}`,
    empty: "This node serves no namespace now.",
    ...tabulate(listed, [
      ["tenant", "text", ({ tenant }) => tenant],
      ["namespace", "text", ({ namespace }) => namespace],
      ["quota used", "fill", ({ fill }) => fill],
      ["stored", "bytes", ({ bytes }) => bytes],
      ["limit", "bytes", ({ limitBytes }) => limitBytes],
      ["files and directories", "count", ({ inodes }) => inodes],
      ["inode limit", "count", ({ limitInodes }) => limitInodes],
      ["snapshots", "count", ({ snapshots }) => snapshots],
      ["sessions", "count", ({ sessions }) => sessions],
      ["grants", "count", ({ grants }) => grants],
    ]),
  };
}

function latencyOf(operations: readonly { readonly latency: { readonly counts: readonly number[] } }[]): number[] {
  const sums: number[] = [];
  for (const { latency } of operations) for (const [i, count] of latency.counts.entries()) sums[i] = (sums[i] ?? 0) + count;
  return sums;
}
