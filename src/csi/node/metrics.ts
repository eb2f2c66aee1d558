/** The plugin's page for Prometheus. The kubelet has the usage of each volume. */

import type { CacheStats } from "#client/control/stats.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { messageOf } from "#common/message-of.ts";
import { OperationTimes } from "#common/metrics/operation-times.ts";
import { METRICS_CONTENT_TYPE, PrometheusPage, processNumbers, type Sample } from "#common/metrics/prometheus-page.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { type MountEntry, readMounts } from "#common/process/system/mountinfo.ts";
import { type Address, formatAddress } from "#common/protocol/address.ts";
import type { CallListener } from "../grpc/server.ts";
import { errorName } from "../grpc/status.ts";
import { problemOf } from "./health.ts";
import { servedAt } from "./mounts.ts";
import type { Records, VolumeRecord } from "./records.ts";
import { isInUse } from "./volumes.ts";

/** Prometheus gives a scrape 10 s. A mount that takes longer than this counts as unhealthy. */
const VOLUME_TIMEOUT_MS = 5_000;

interface VolumeNumbers {
  readonly id: string;
  readonly isHealthy: boolean;
  /** The mount's statistics, or null if it does not respond. */
  readonly stats: CacheStats | null;
}

async function numbersOf({ id, mountpoint }: VolumeRecord, table: readonly MountEntry[]): Promise<VolumeNumbers> {
  const silent = { id, isHealthy: false, stats: null };
  const ask = async (): Promise<VolumeNumbers> => {
    const served = servedAt(mountpoint, table);
    const report = (await served?.report()) ?? null;
    return served === null || report === null ? silent : { id, isHealthy: problemOf(report) === null, stats: await served.control.stats() };
  };
  return await withTimeout(ask(), VOLUME_TIMEOUT_MS, () => silent).catch(() => silent);
}

export class PluginMetrics {
  readonly #records: Records;
  readonly #cacheMaxBytes: number;
  readonly #calls = new OperationTimes<string>();

  constructor(records: Records, cacheMaxBytes: number) {
    this.#records = records;
    this.#cacheMaxBytes = cacheMaxBytes;
  }

  readonly onCall: CallListener = (method, code, seconds) => this.#calls.of(method).ended(seconds * 1_000, errorName(code));

  /** Two plugins share the host's network during a rolling update, and so the port. @throws CommandError */
  serve(address: Address): Disposable {
    const routes = { "/metrics": async () => new Response(await this.#text(), { headers: { "content-type": METRICS_CONTENT_TYPE } }) };
    try {
      const server = Bun.serve({ hostname: address.host, port: address.port, reusePort: true, development: false, routes });
      return { [Symbol.dispose]: () => void server.stop(true) };
    } catch (cause) {
      throw new CommandError(ExitStatus.failure, `--metrics ${formatAddress(address)}: ${messageOf(cause)}; choose another address`, {
        cause,
      });
    }
  }

  async #text(): Promise<string> {
    const table = readMounts();
    const inUse = this.#records.volumes().filter((volume) => isInUse(volume, table));
    const volumes = await Promise.all(inUse.map((volume) => numbersOf(volume, table)));
    const page = new PrometheusPage();
    const each = (name: string, help: string, read: (volume: VolumeNumbers) => number | undefined): void => {
      const samples = volumes.flatMap((volume): Sample[] => {
        const value = read(volume);
        return value === undefined ? [] : [[{ volume: volume.id }, value]];
      });
      // A gauge without labels would show a sample of 0.
      if (samples.length > 0) page.gauge(`kiseki_csi_volume_${name}`, help, samples);
    };
    each("healthy", "1 if the volume's mount works, else 0.", ({ isHealthy }) => Number(isHealthy));
    each("grant_expiry_timestamp_seconds", "Expiry of the grant that the mount uses, in seconds since the Unix epoch.", ({ stats }) =>
      stats === null ? undefined : Date.parse(stats.node.credentialsExpire) / 1_000,
    );
    each("cache_bytes", "Size of the volume's disk cache, in bytes.", ({ stats }) => stats?.l2?.bytes);
    each(
      "staged_bytes",
      "Size of the volume's staged datasets, including those in kept pools, in bytes.",
      ({ stats }) => stats?.l2?.pinnedBytes,
    );
    page.gauge("kiseki_csi_cache_limit_bytes", "Limit of the disk caches of all volumes, in bytes.", [[{}, this.#cacheMaxBytes]]);
    page.operations("kiseki_csi_call", "Calls of the kubelet", [[{}, this.#calls.snapshot()]]);
    page.process(processNumbers());
    return await page.text();
  }
}
