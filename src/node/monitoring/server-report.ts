/** The figures that a chunk server reports to its node. */
import type { OperationSnapshot } from "#common/metrics/operation-times.ts";
import type { ServerCounts } from "#node/health/node-counts.ts";

/** The totals since the server's start. */
export interface ServerTotals {
  readonly counts: ServerCounts;
  /** The statistics of clients' requests, by operation. */
  readonly requests: Readonly<Record<string, OperationSnapshot>>;
  readonly objectRequests: Readonly<Record<string, OperationSnapshot>>;
  readonly cpuSeconds: number;
}

export interface ServerReport extends ServerTotals {
  readonly connections: number;
  readonly inFlight: number;
  readonly residentBytes: number;
}
