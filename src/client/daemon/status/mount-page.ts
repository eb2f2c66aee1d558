/** The data of a mount's dashboard. */
import { type MountActivity, mountedNames } from "#client/control/mount-view.ts";
import type { CacheStats } from "#client/control/stats.ts";
import type { PageBanner, PageCounters, PageData, PageTable } from "#common/dashboard/page-data.ts";
import { mergeOperations } from "#common/metrics/operation-times.ts";
import type { OpName } from "#common/protocol/messages.ts";

/** The session's requests by their purpose; chunks have connections of their own. The metrics have each request by name. */
const PURPOSES: Readonly<Record<string, readonly OpName[]>> = {
  read: ["get", "inode", "lookup", "list", "range", "statfs"],
  change: ["commit", "sync", "queueJoin", "queueFetch", "queueKeep", "queueLeave"],
  lock: ["lock", "lockDeclare", "lockReturn", "lockInherit"],
};
const UPKEEP = "housekeeping";

/** The part of a mount's activity that the charts need. Gathering the rest visits every inode. */
type ChartedActivity = Pick<MountActivity, "fuse" | "startedAt">;

/** Bytes transferred by a FUSE operation. */
const bytesOf = ({ fuse }: ChartedActivity, operation: string): number => fuse[operation]?.bytes ?? 0;

export function mountCounters({ reads, l1, l2 }: CacheStats, activity: ChartedActivity): PageCounters {
  const { all } = mergeOperations(Object.values(activity.fuse).map((one) => ({ all: one })));
  return {
    startedAt: Date.parse(activity.startedAt),
    readBytes: bytesOf(activity, "read") + bytesOf(activity, "open"),
    writtenBytes: bytesOf(activity, "write"),
    latency: all?.latency.counts ?? [],
    cache: { hits: reads.l1Hits + reads.l2Hits, misses: reads.misses + reads.bypasses },
    space: [
      { name: "memory cache", usedBytes: l1.bytes, totalBytes: l1.maxBytes },
      ...(l2 === null ? [] : [{ name: "disk cache", usedBytes: l2.bytes, totalBytes: l2.maxBytes }]),
    ],
  };
}

export function mountPage(cache: CacheStats, activity: MountActivity, banner: PageBanner): PageData {
  const { datasets } = cache;
  const { address, version } = activity.node;
  return {
    kind: "mount",
    name: activity.mountpoint,
    version: activity.version,
    ...banner,
    ...mountCounters(cache, activity),
    tables: [
      {
        title: "Mount",
        empty: "",
        columns: [
          { name: "tenant", unit: "text" },
          { name: "namespaces", unit: "text" },
          { name: "node", unit: "text" },
          { name: "node's version", unit: "text" },
          { name: "cache mode", unit: "text" },
          { name: "unflushed", unit: "bytes" },
          { name: "open files", unit: "count" },
        ],
        rows: [
          [
            activity.tenant,
            mountedNames(activity).join(", "),
            address ?? "none",
            version,
            cache.mode,
            activity.dirty.bytes,
            activity.openFiles,
          ],
        ],
      },
      {
        title: "Staged datasets",
        empty: "Nothing is staged.",
        // No paths, since file names are confidential. kiseki cache stats shows them.
        columns: [
          { name: "staged", unit: "text" },
          { name: "state", unit: "text" },
          { name: "files", unit: "count" },
          { name: "bytes", unit: "bytes" },
        ],
        rows: datasets.map(({ stagedAt, state, files, bytes }) => [stagedAt, state, files, bytes]),
      },
      requestTable(activity),
    ],
  };
}

function requestTable({ node }: MountActivity): PageTable {
  const purposeOf = (operation: string): string =>
    Object.entries(PURPOSES).find(([, names]) => names.some((name) => name === operation))?.[0] ?? UPKEEP;
  const byPurpose = mergeOperations(Object.entries(node.operations).map(([operation, done]) => ({ [purposeOf(operation)]: done })));
  return {
    title: "Metadata requests to the node",
    empty: "None yet.",
    columns: [
      { name: "purpose", unit: "text" },
      { name: "requests", unit: "count" },
      { name: "failed", unit: "count" },
    ],
    rows: [...Object.keys(PURPOSES), UPKEEP].flatMap((purpose) => {
      const done = byPurpose[purpose];
      return done === undefined ? [] : [[purpose, done.latency.count, Object.values(done.errors).reduce((sum, count) => sum + count, 0)]];
    }),
  };
}
