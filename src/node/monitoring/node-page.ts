/** The data of the node's dashboard. */

import type { PageCounters, PageData, PageTable } from "#common/dashboard/page-data.ts";
import { mergeOperations } from "#common/metrics/operation-times.ts";
import { clusterTables } from "#node/cluster/status/tables.ts";
import { listNamespaces } from "./namespace-numbers.ts";
import { diskOf, problemsOf, tenantNumbers, type ViewedNode } from "./node-view.ts";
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
  const disk = diskOf(node);
  return {
    // The start time must not vary, because the dashboard takes a new one for a restart.
    startedAt: Math.round(performance.timeOrigin),
    readBytes: bytes(GETS) + counts.carriedOutBytes,
    writtenBytes: bytes(PUTS) + counts.carriedInBytes,
    latency: latencyOf([...Object.values(operations), ...Object.values(requests)]),
    cache: null,
    space: [{ name: "disk", usedBytes: disk.totalBytes - disk.freeBytes, totalBytes: disk.totalBytes }],
  };
}

export async function nodePage(node: ViewedNode): Promise<PageData> {
  const [clients] = await Promise.all([node.busiestClients.table(), node.servers.refresh(), node.grants.refresh()]);
  const tenants = tenantNumbers(node);
  const cluster = node.monitor.view();
  return {
    kind: "node",
    name: cluster === null ? node.cluster : `${cluster.node} of ${node.cluster}`,
    version: node.version,
    problems: problemsOf(node, cluster),
    ...nodeCounters(node),
    tables: [
      ...(cluster === null ? [] : clusterTables(cluster)),
      ...serverTables(node.servers),
      {
        title: cluster === null ? "Tenants" : "Tenants served here",
        empty: cluster === null ? "No tenant has connected yet." : "This node serves no tenant now.",
        columns: [
          { name: "tenant", unit: "text" },
          { name: "stored", unit: "bytes" },
          { name: "limit", unit: "bytes" },
          { name: "files and directories", unit: "count" },
          { name: "namespaces", unit: "count" },
          { name: "sessions", unit: "count" },
        ],
        rows: tenants.map(({ tenant, usage, limitBytes, namespaces, sessions }) => [
          tenant,
          usage?.bytes ?? null,
          limitBytes,
          usage?.inodes ?? null,
          namespaces,
          sessions,
        ]),
      },
      namespaceTable(node),
      clients,
    ],
  };
}

function namespaceTable(node: ViewedNode): PageTable {
  const { listed, omitted } = listNamespaces(node, NAMESPACES_MAX);
  return {
    title: omitted === 0 ? "Namespaces" : `Namespaces: the fullest and largest ${NAMESPACES_MAX} of ${NAMESPACES_MAX + omitted}`,
    empty: "This node serves no namespace now.",
    columns: [
      { name: "tenant", unit: "text" },
      { name: "namespace", unit: "text" },
      { name: "quota used", unit: "fill" },
      { name: "stored", unit: "bytes" },
      { name: "limit", unit: "bytes" },
      { name: "files and directories", unit: "count" },
      { name: "limit", unit: "count" },
      { name: "snapshots", unit: "count" },
      { name: "sessions", unit: "count" },
      { name: "grants", unit: "count" },
    ],
    rows: listed.map(({ tenant, namespace, fill, bytes, limitBytes, inodes, limitInodes, snapshots, sessions, grants }) => [
      tenant,
      namespace,
      fill,
      bytes,
      limitBytes,
      inodes,
      limitInodes,
      snapshots,
      sessions,
      grants,
    ]),
  };
}

function latencyOf(operations: readonly { readonly latency: { readonly counts: readonly number[] } }[]): number[] {
  const sums: number[] = [];
  for (const { latency } of operations) for (const [i, count] of latency.counts.entries()) sums[i] = (sums[i] ?? 0) + count;
  return sums;
}
