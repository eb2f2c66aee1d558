/**
 * What volumes may take of this machine. Their mounts run in the plugin's container, outside the limits of their pods. An administrator
 * writes a PersistentVolume, but any pod's author an inline volume, so those have limits of their own.
 */
import { formatSize } from "#common/config/syntax/units.ts";
import type { Logger } from "#common/log.ts";
import { MIB } from "#common/protocol/limits.ts";
import { Code, StatusError } from "../grpc/status.ts";
import { valuesOf } from "../volumes/mount-options.ts";
import { InvalidVolume } from "../volumes/volume-error.ts";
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
   * @throws StatusError
   */
  async requirePinsWithinShare(volume: VolumeRecord, others: readonly VolumeRecord[]): Promise<void> {
    if (!isOfPod(volume) || !(volume.hasDatasets || pinsAllReads(volume))) return;
    const bytes = sum(await Promise.all([volume, ...inlineOfSameNamespace(volume, others)].map((each) => this.#pinnedBytes(each))));
    if (bytes <= this.#inlineCacheMaxBytes) return;
    const cause = `the inline volumes of the pod's Kubernetes namespace would pin more than ${formatSize(this.#inlineCacheMaxBytes)} on this machine`;
    const remedy = "stage less, use a PersistentVolumeClaim, or raise the chart's plugin.inlineCacheMax (--inline-cache-max)";
    throw new StatusError(Code.resourceExhausted, `${cause}; ${remedy}`);
  }

  async #pinnedBytes(volume: VolumeRecord): Promise<number> {
    if (pinsAllReads(volume)) return this.diskCacheBytes(volume);
    const served = volume.hasDatasets ? servedAt(volume.mountpoint) : null;
    if (served === null) return 0;
    return await served.control.stats().then(
      ({ l2 }) => l2?.pinnedBytes ?? 0,
      () => this.diskCacheBytes(volume),
    );
  }
}
