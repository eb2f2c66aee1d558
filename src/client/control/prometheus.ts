/** The Prometheus metrics of a mount or staging daemon. */
import { expiredWaits } from "#common/metrics/expired-waits.ts";
import { FALLBACK_PARTS } from "#common/metrics/fallbacks.ts";
import { by, PrometheusPage, type Sample } from "#common/metrics/prometheus-page.ts";
import type { MountActivity } from "./mount-view.ts";
import type { CacheStats } from "./stats.ts";

/** The body of GET /metrics. `activity` is null for a staging daemon. */
export function prometheusText(stats: CacheStats, activity: MountActivity | null): Promise<string> {
  const page = new PrometheusPage();
  if (activity !== null) addActivity(page, activity);
  const { l1, l2, reads, latency, datasets } = stats;
  const identity = { version: stats.version, tenant: stats.tenant, kind: stats.kind, mode: stats.mode };
  const where = { mountpoint: stats.mountpoint ?? "", pool: stats.pool?.id ?? "" };
  page.gauge("kiseki_cache_info", "Identity of the mount or staging daemon. Always 1.", [[{ ...identity, ...where }, 1]]);
  page.gauge("kiseki_start_time_seconds", "Start time of this process, in Unix time.", [[{}, Date.parse(stats.startedAt) / 1_000]]);

  page.counter("kiseki_cache_hits_total", "64 KiB blocks read from a cache tier.", [
    [{ tier: "l1" }, reads.l1Hits],
    [{ tier: "l2" }, reads.l2Hits],
  ]);
  page.counter("kiseki_cache_misses_total", "64 KiB blocks fetched from a storage node after a cache miss.", [[{}, reads.misses]]);
  page.counter("kiseki_cache_bypasses_total", "64 KiB blocks whose read bypassed the cache.", [[{}, reads.bypasses]]);
  page.histogram("kiseki_cache_read_duration_seconds", "Time to read a run of blocks, by the tier that served it.", [
    [{ tier: "l1" }, latency.l1],
    [{ tier: "l2" }, latency.l2],
    [{ tier: "canonical" }, latency.canonical],
  ]);

  const tiers = (l1Value: number, l2Value: number | undefined): Sample[] => [
    [{ tier: "l1" }, l1Value],
    ...(l2Value === undefined ? [] : [[{ tier: "l2" }, l2Value] as const]),
  ];
  page.gauge("kiseki_cache_size_bytes", "Bytes in a cache tier.", tiers(l1.bytes, l2?.bytes));
  page.gauge("kiseki_cache_capacity_bytes", "Capacity of a cache tier.", tiers(l1.maxBytes, l2?.maxBytes));
  page.gauge("kiseki_cache_entries", "Blocks in l1, chunks in l2.", tiers(l1.entries, l2?.entries));
  page.counter("kiseki_cache_evictions_total", "Entries evicted from a cache tier.", tiers(l1.evictions, l2?.evictions));
  if (l2 !== null) {
    page.gauge("kiseki_cache_pinned_bytes", "Pinned bytes in the disk cache, which are never evicted.", [[{}, l2.pinnedBytes]]);
    page.counter("kiseki_cache_insertions_total", "64 KiB blocks written to the disk cache.", [[{}, l2.insertions]]);
    page.counter("kiseki_cache_insertions_dropped_total", "64 KiB blocks not cached because the cache disk could not keep up.", [
      [{}, l2.dropped],
    ]);
    page.counter(
      "kiseki_cache_insertions_refused_total",
      "64 KiB blocks not cached because the disk cache is full of pinned or more frequently read data.",
      [[{}, l2.refused]],
    );
    page.counter("kiseki_cache_faults_total", "Disk cache faults. The data was read from a storage node instead.", by("kind", l2.faults));
    page.gauge("kiseki_cache_disk_in_use", "1 if the disk cache is in use; 0 if its disk is stalled or was disabled after faults.", [
      [{}, l2.outOfUse === null ? 1 : 0],
    ]);
  }
  page.counter("kiseki_node_lies_total", "Invalid responses from a storage node, which were discarded.", [[{}, stats.node.lies]]);
  if (stats.exclusive !== null) {
    page.gauge("kiseki_exclusive_inodes", "Inodes under an exclusive lease, whose changes are batched.", [[{}, stats.exclusive.held]]);
    page.gauge("kiseki_unsent_changes", "Changed records not yet sent to a storage node.", [[{}, stats.exclusive.unsent]]);
    page.counter("kiseki_lost_changes_total", "Inodes with an acknowledged change that could not be applied; the log names them.", [
      [{}, stats.exclusive.lost],
    ]);
    page.counter("kiseki_exclusive_recalls_total", "Exclusive leases recalled for another mount.", [[{}, stats.exclusive.recalled]]);
    page.counter("kiseki_exclusive_refusals_total", "Requests for an exclusive lease that were refused.", [[{}, stats.exclusive.refused]]);
  }
  const { transport } = stats;
  const byPath = (fabric: number, tls: number): Sample[] => [
    [{ transport: "fabric", provider: transport.fabric ?? "" }, fabric],
    [{ transport: "tls", provider: "" }, tls],
  ];
  page.counter("kiseki_transfers_total", "Chunk transfers.", byPath(transport.fabricTransfers, transport.tlsTransfers));
  page.counter("kiseki_transfer_bytes_total", "Encrypted bytes of chunk transfers.", byPath(transport.fabricBytes, transport.tlsBytes));
  page.counter("kiseki_transfer_fallbacks_total", "Chunk transfers that fell back from the fabric to TLS.", [[{}, transport.fallbacks]]);
  page.counter("kiseki_transfers_other_nodes_total", "Chunk transfers through a chunk server other than the owner's process.", [
    [{}, transport.otherNodes],
  ]);
  page.counter("kiseki_transfer_detours_total", "Chunk transfers sent elsewhere because their chunk server failed or was skipped.", [
    [{}, transport.detours],
  ]);
  page.gauge("kiseki_fabric_paths", "Threads currently using the fabric.", [[{}, transport.openPaths]]);
  const lostSince = stats.node.lostSince === null ? 0 : Date.parse(stats.node.lostSince) / 1_000;
  page.gauge("kiseki_node_connected", "1 if a storage node is connected.", [[{}, stats.node.connected ? 1 : 0]]);
  page.gauge("kiseki_node_lost_since_seconds", "Unix time at which the connection was lost; 0 while connected.", [[{}, lostSince]]);
  const expire = Date.parse(stats.node.credentialsExpire) / 1_000;
  const kind = stats.node.isGrant === true ? { grant: "true" } : {};
  page.gauge("kiseki_credentials_expire_timestamp_seconds", "Expiry of the client certificate, in Unix time.", [[kind, expire]]);
  page.counter("kiseki_cache_wipes_total", "Wipes of all caches.", by("reason", stats.wipes));

  const sum = (state: string, of: (dataset: CacheStats["datasets"][number]) => number): Sample => [
    { state },
    datasets.filter((dataset) => dataset.state === state).reduce((total, dataset) => total + of(dataset), 0),
  ];
  const states = ["complete", "staging", "incomplete"];
  page.gauge(
    "kiseki_staged_datasets",
    "Staged datasets in the pool.",
    states.map((state) => sum(state, () => 1)),
  );
  page.gauge(
    "kiseki_staged_files",
    "Files of staged datasets.",
    states.map((state) => sum(state, ({ files }) => files)),
  );
  page.gauge(
    "kiseki_staged_bytes",
    "Bytes of staged datasets.",
    states.map((state) => sum(state, ({ bytes }) => bytes)),
  );
  return page.text();
}

function addActivity(page: PrometheusPage, activity: MountActivity): void {
  const { fuse, node, process, dirty, inodes, openFiles, startedAt, fallbacks } = activity;
  page.process({ ...process, startedAt: Date.parse(startedAt) });
  page.operations("kiseki_fuse_operation", "FUSE requests from the kernel", [[{}, fuse]]);
  page.operations("kiseki_request", "Requests to the storage node, excluding chunk transfers", [[{}, node.operations]]);
  page.gauge("kiseki_requests_waiting", "Requests to the storage node that are waiting for a response or a connection.", [
    [{}, node.waiting],
  ]);
  page.counter("kiseki_requests_repeated_total", "Requests resent after a lost connection.", [[{}, node.repeated]]);
  page.counter("kiseki_expired_waits_total", "Waits for the kernel that a timeout has ended.", by("wait", expiredWaits()));
  const failed = FALLBACK_PARTS.map((part): Sample => [{ part }, fallbacks.some((fallback) => fallback.part === part) ? 1 : 0]);
  page.gauge("kiseki_fallback", "1 while the mount works without this part, because it has failed.", failed);
  page.gauge("kiseki_dirty_bytes", "Bytes written by applications and not yet stored on the storage node.", [[{}, dirty.bytes]]);
  page.gauge("kiseki_dirty_files", "Files with dirty bytes.", [[{}, dirty.files]]);
  page.gauge("kiseki_cached_inodes", "Inodes in memory.", [[{}, inodes]]);
  page.gauge("kiseki_open_files", "Files and directories that applications have open.", [[{}, openFiles]]);
}
