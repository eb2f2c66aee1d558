/**
 * The body of GET /data, which the dashboard polls from a mount or node. Counters are totals since startup, from which the dashboard
 * computes rates. It contains no file names or keys.
 */

export interface PageData extends PageCounters, PageBanner {
  readonly kind: "mount" | "node";
  /** The mountpoint, or the cluster. */
  readonly name: string;
  readonly version: string;
  readonly tables: readonly PageTable[];
}

/** The top of the dashboard. All is well without problems and warnings. */
export interface PageBanner {
  readonly problems: readonly string[];
  /** Nothing fails now, but these need attention. */
  readonly warnings: readonly string[];
  /** Sentences about the limits of this dashboard's knowledge. */
  readonly notes?: readonly string[];
  /** The age of the last good full backup, or null if there is none. Only a node has it. */
  readonly backupAgeMs?: number | null;
}

/** The figures from which the charts are drawn. */
export interface PageCounters {
  /** The process's start, in milliseconds since 1970. */
  readonly startedAt: number;
  readonly readBytes: number;
  readonly writtenBytes: number;
  /** Latencies of a mount's FUSE requests or a node's client requests: counts for each bucket of LATENCY_BOUNDS_SECONDS, and beyond. */
  readonly latency: readonly number[];
  /** A mount's block cache hits and misses. null for a node. */
  readonly cache: { readonly hits: number; readonly misses: number } | null;
  /** Usage and capacity of each cache or store. */
  readonly space: readonly { readonly name: string; readonly usedBytes: number; readonly totalBytes: number }[];
}

/** An element of GET /history. It has an age instead of a time, because the browser's clock may differ. */
export interface PageSample {
  readonly ageMs: number;
  readonly counters: PageCounters;
}

export interface PageTable {
  readonly title: string;
  /** What the table covers. Only the node of a cluster has both kinds. */
  readonly scope?: "this node" | "whole cluster";
  /** The text shown when there are no rows. */
  readonly empty: string;
  readonly columns: readonly PageColumn[];
  readonly rows: readonly (readonly (string | number | null)[])[];
}

export interface PageColumn {
  readonly name: string;
  /** The format of the column's cells. "ago": milliseconds. "share": 1 is 100 %. "fill": the used share of a limit. */
  readonly unit: "text" | "count" | "bytes" | "ago" | "share" | "fill";
}
