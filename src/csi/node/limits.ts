/**
 * What volumes may take of this machine. Their mounts run in the plugin's container, outside the limits of their pods. An administrator
 * writes a PersistentVolume, but any pod's author an inline volume, so those have limits of their own.
 */
import type { CacheStats, ReportedDataset } from "#client/control/stats.ts";
import { formatSize } from "#common/config/syntax/units.ts";
import type { Logger } from "#common/log.ts";
import { MIB } from "#common/protocol/limits.ts";
import { Code, StatusError } from "../grpc/status.ts";
import { valuesOf } from "../volumes/mount-options.ts";
import { InvalidVolume } from "../volumes/volume-error.ts";
import { nameInMount } from "./datasets.ts";
import { servedAt } from "./mounts.ts";
import type { VolumeRecord } from "./records.ts";

/** The part of the machine's disk cache for a volume without datasets, so that a few busy ones leave space for others. */
const CACHE_SHARE = 1 / 4;
/** The default of inlineCacheMaxBytes, as a part of the machine's disk cache. */
const INLINE_CACHE_SHARE = 1 / 2;
const MEMORY_OPTION = "cache_l1_max=";

export interface LimitSettings {
  /** The limit on mounts of any kind. */
  readonly volumesMax: number;
  readonly allowsInline: boolean;
  /** The limit on inline volumes for each Kubernetes namespace. */
  readonly inlineVolumesMax: number;
  /** The limit on the disk caches of all volumes together. */
  readonly cacheMaxBytes: number;
  /** The largest disk cache of an inline volume, and the most that those of a Kubernetes namespace may pin together. null: the default. */
  readonly inlineCacheMaxBytes: number | null;
  /** The largest cache_l1_max of a volume, and the most that the inline volumes of a pod get by that option together. */
  readonly memoryCacheMaxBytes: number;
  /** Whether mounts have cache_shared. A volume without datasets can then pin one too. */
  readonly keepsDatasets: boolean;
}

/** The disk space that a volume keeps from being evicted. */
interface Pins {
  /** The bytes in its own disk cache. */
  readonly ownBytes: number;
  /** Its datasets in kept pools, which other volumes may hold too. */
  readonly kept: readonly ReportedDataset[];
}

const isOfPod = ({ isInline, persistentVolume }: VolumeRecord): boolean => isInline && persistentVolume === null;
const inlineOfSameNamespace = ({ pod }: VolumeRecord, others: readonly VolumeRecord[]): VolumeRecord[] =>
  others.filter((other) => isOfPod(other) && other.pod?.namespace === pod?.namespace);
const pinsAllReads = ({ options }: VolumeRecord): boolean => valuesOf(options).read("cache_mode") === "pinned";
const askedMemoryBytes = ({ options }: VolumeRecord): number =>
  options.some((word) => word.startsWith(MEMORY_OPTION)) ? valuesOf(options).require("cache_l1_max") : 0;
const sum = (numbers: readonly number[]): number => numbers.reduce((total, number) => total + number, 0);
const partOf = (bytes: number, share: number): number => Math.floor((bytes * share) / MIB) * MIB;

export class Limits {
  readonly #settings: LimitSettings;
  readonly #inlineCacheMaxBytes: number;
  readonly #log: Logger;

  constructor(settings: LimitSettings, log: Logger) {
    this.#settings = settings;
    this.#inlineCacheMaxBytes = settings.inlineCacheMaxBytes ?? partOf(settings.cacheMaxBytes, INLINE_CACHE_SHARE);
    this.#log = log;
  }

  /**
   * Returns the volume as it may be mounted next to `others`.
   * @throws StatusError, InvalidVolume
   */
  admit(volume: VolumeRecord, others: readonly VolumeRecord[]): VolumeRecord {
    const { volumesMax, memoryCacheMaxBytes } = this.#settings;
    if (askedMemoryBytes(volume) > memoryCacheMaxBytes) {
      const word = volume.options.findLast((option) => option.startsWith(MEMORY_OPTION));
      const remedy = "lower it, or raise the chart's plugin.memoryCacheMax (--memory-cache-max)";
      throw new InvalidVolume(`mount option ${word}: this machine allows at most ${formatSize(memoryCacheMaxBytes)}; ${remedy}`);
    }
    const admitted = isOfPod(volume) ? this.#admitInline(volume, inlineOfSameNamespace(volume, others)) : volume;
    if (others.length < volumesMax) return admitted;
    const remedy = "run the pod on another machine, or raise the chart's plugin.maxVolumes (--max-volumes)";
    throw new StatusError(Code.resourceExhausted, `this machine has its limit of ${volumesMax} mounted volumes; ${remedy}`);
  }

  #admitInline(volume: VolumeRecord, neighbors: readonly VolumeRecord[]): VolumeRecord {
    const { allowsInline, inlineVolumesMax, memoryCacheMaxBytes } = this.#settings;
    if (!allowsInline) {
      const remedy = "use a PersistentVolumeClaim, or set the chart's plugin.inlineVolumes (--no-inline-volumes)";
      throw new StatusError(Code.failedPrecondition, `inline volumes are disabled; ${remedy}`);
    }
    if (neighbors.length >= inlineVolumesMax) {
      const cause = `the pod's Kubernetes namespace has its limit of ${inlineVolumesMax} inline volumes on this machine`;
      const remedy = "use a PersistentVolumeClaim, or raise the chart's plugin.maxInlineVolumes (--max-inline-volumes)";
      throw new StatusError(Code.resourceExhausted, `${cause}; ${remedy}`);
    }
    const askedBytes = askedMemoryBytes(volume);
    const givenBytes = sum(neighbors.filter(({ pod }) => pod?.name === volume.pod?.name).map(askedMemoryBytes));
    if (givenBytes + askedBytes <= memoryCacheMaxBytes || askedBytes <= valuesOf([]).require("cache_l1_max")) return volume;
    this.#log.warn({ volume: volume.id, pod: volume.pod }, "ignoring cache_l1_max: the pod's volumes would exceed --memory-cache-max");
    return { ...volume, options: volume.options.filter((word) => !word.startsWith(MEMORY_OPTION)) };
  }

  /** The volume's cache_l2_max. */
  diskCacheBytes(volume: VolumeRecord): number {
    const { cacheMaxBytes } = this.#settings;
    const bytes =
      valuesOf(volume.options).read("cache_l2_max") ?? (volume.hasDatasets ? cacheMaxBytes : partOf(cacheMaxBytes, CACHE_SHARE));
    return isOfPod(volume) ? Math.min(bytes, this.#inlineCacheMaxBytes) : bytes;
  }

  /**
   * Other volumes cannot evict pinned data. A dataset's size is known only after its staging, so this check follows that.
   * @param datasets those of the attribute stage
   * @throws StatusError
   */
  async requirePinsWithinShare(volume: VolumeRecord, datasets: readonly string[], others: readonly VolumeRecord[]): Promise<void> {
    if (!isOfPod(volume) || !(volume.hasDatasets || pinsAllReads(volume))) return;
    await this.releaseExcess(volume, datasets, others);
    if (await this.#isWithinShare(volume, others)) return;
    const cause = `the inline volumes of the pod's Kubernetes namespace would pin more than ${formatSize(this.#inlineCacheMaxBytes)} on this machine`;
    const remedy = "stage less, use a PersistentVolumeClaim, or raise the chart's plugin.inlineCacheMax (--inline-cache-max)";
    throw new StatusError(Code.resourceExhausted, `${cause}; ${remedy}`);
  }

  /**
   * A mount also pins each kept pool that its pod merely reads. Beyond the share, the volume releases those, and reads from the storage
   * nodes instead. Never rejects.
   * @param datasets those of the attribute stage, which stay
   */
  async releaseExcess(volume: VolumeRecord, datasets: readonly string[], others: readonly VolumeRecord[]): Promise<void> {
    if (!isOfPod(volume) || !this.#settings.keepsDatasets) return;
    const wanted = datasets.map((path) => nameInMount(volume, path));
    const excess = (await this.#pinsOf(volume)).kept.filter(({ path }) => !wanted.includes(path));
    if (excess.length === 0 || (await this.#isWithinShare(volume, others))) return;
    this.#log.info({ volume: volume.id, pod: volume.pod }, "releasing the kept pools that the volume has not staged: --inline-cache-max");
    const control = servedAt(volume.mountpoint)?.control;
    // The kubelet's next call tries again.
    await Promise.allSettled(excess.map(({ path }) => control?.release({ path })));
  }

  /** A kept pool counts once, however many of the volumes hold it. */
  async #isWithinShare(volume: VolumeRecord, others: readonly VolumeRecord[]): Promise<boolean> {
    const pins = await Promise.all([volume, ...inlineOfSameNamespace(volume, others)].map((each) => this.#pinsOf(each)));
    const pools = new Map(pins.flatMap(({ kept }) => kept).map(({ keptPool, bytes }) => [keptPool, bytes]));
    return sum(pins.map(({ ownBytes }) => ownBytes)) + sum([...pools.values()]) <= this.#inlineCacheMaxBytes;
  }

  async #pinsOf(volume: VolumeRecord): Promise<Pins> {
    const isAsked = this.#settings.keepsDatasets || (volume.hasDatasets && !pinsAllReads(volume));
    const stats = isAsked ? await statsOf(volume) : "gone";
    const kept = typeof stats === "string" ? [] : stats.datasets.filter(({ keptPool }) => keptPool !== undefined);
    if (pinsAllReads(volume) || (stats === "silent" && volume.hasDatasets)) return { ownBytes: this.diskCacheBytes(volume), kept };
    // The mount's figure includes its kept datasets.
    const pinnedBytes = typeof stats === "string" ? 0 : (stats.l2?.pinnedBytes ?? 0);
    return { ownBytes: Math.max(0, pinnedBytes - sum(kept.map(({ bytes }) => bytes))), kept };
  }
}

/** "gone": no process serves the volume, perhaps because it was unmounted during the request. "silent": its process does not respond. */
async function statsOf({ mountpoint }: VolumeRecord): Promise<CacheStats | "gone" | "silent"> {
  const served = servedAt(mountpoint);
  return served === null ? "gone" : await served.control.stats().catch(() => (servedAt(mountpoint) === null ? "gone" : "silent"));
}
