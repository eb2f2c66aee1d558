/** A node's chunk servers in child processes, for kiseki status, the metrics and the dashboard. */

import { tabulate } from "#common/dashboard/columns.ts";
import type { PageTable } from "#common/dashboard/page-data.ts";
import { mergeOperations } from "#common/metrics/operation-times.ts";
import { addCounts, nodeCounts, serverCounts } from "#node/health/node-counts.ts";
import type { ServerReport } from "./server-report.ts";

export interface ViewedServer {
  /** The server's port, or null until it has listened once. */
  readonly port: number | null;
  /** The server's process id, or null unless it is listening. */
  readonly pid: number | null;
  readonly restarts: number;
  /** Why the server's last run has ended. */
  readonly failure: string | null;
  /** The server's report, which is at most a second old. */
  readonly report: ServerReport;
}

export interface ViewedServers {
  readonly all: readonly ViewedServer[];
  /** The content that the servers have transferred, by tenant. */
  readonly tenantBytes: ReadonlyMap<string, number>;
  /** Updates the reports, as far as the servers respond soon. */
  refresh(): Promise<void>;
}

export const NO_SERVERS: ViewedServers = { all: [], tenantBytes: new Map(), refresh: () => Promise.resolve() };

/** One entry of `chunkServers` in kiseki status --json. */
export interface ServerStatus extends Pick<ViewedServer, "port" | "pid" | "restarts"> {
  readonly state: "up" | "starting" | "down";
  readonly connections: number;
  readonly carriedBytes: number;
}

function stateOf({ pid, failure }: ViewedServer): ServerStatus["state"] {
  return pid !== null ? "up" : failure === null ? "starting" : "down";
}

export function serverStatus(server: ViewedServer): ServerStatus {
  const { port, pid, restarts, report } = server;
  const carriedBytes = report.counts.carriedInBytes + report.counts.carriedOutBytes;
  return { port, state: stateOf(server), pid, restarts, connections: report.connections, carriedBytes };
}

export function serverProblems({ all }: ViewedServers): string[] {
  return all.flatMap((server, index) => (stateOf(server) === "down" ? [`chunk server ${index} is down: it ${server.failure}`] : []));
}

/** The sums of the node's own process and its servers. `requests`: of the servers alone. */
export function withServers({ all }: ViewedServers): Pick<ServerReport, "counts" | "objectRequests" | "requests"> {
  const reports = all.map(({ report }) => report);
  return {
    counts: reports.map(({ counts }) => counts).reduce(addCounts, serverCounts()),
    objectRequests: mergeOperations([nodeCounts.objectRequests.snapshot(), ...reports.map(({ objectRequests }) => objectRequests)]),
    requests: mergeOperations(reports.map(({ requests }) => requests)),
  };
}

/** The dashboard's table of chunk servers. The list is empty if the node has none. */
export function serverTables({ all }: ViewedServers): PageTable[] {
  if (all.length === 0) return [];
  return [
    {
      title: "Chunk servers",
      empty: "",
      ...tabulate(all, [
        ["server", "text", (_, index) => String(index)],
        ["port", "text", ({ port }) => port?.toString() ?? null],
        ["state", "text", stateOf],
        ["restarts", "count", ({ restarts }) => restarts],
        ["connections", "count", ({ report }) => report.connections],
        ["written", "bytes", ({ report }) => report.counts.carriedInBytes],
        ["read", "bytes", ({ report }) => report.counts.carriedOutBytes],
        ["memory", "bytes", ({ report }) => report.residentBytes],
      ]),
    },
  ];
}
