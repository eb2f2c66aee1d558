/**
 * A client's share of its cgroup's memory. The OOM killer takes the largest process of a job, so by default a client stays near half of a
 * small limit. One factor scales all defaults: of L1 and its journal, of the cached metadata, and of the number of threads.
 */
import { CLIENT_BYTES } from "#client/cache/pool/tmpfs.ts";
import { defaultWorkerCount } from "#client/transfer/transfer-pool.ts";
import type { ClientConfig, MountConfig } from "#common/config/mount-config.ts";
import { formatSize } from "#common/config/syntax/units.ts";
import type { Logger } from "#common/log.ts";
import { warnAtStartup } from "#common/process/lifecycle/startup-warnings.ts";
import { controlGroupLimits } from "#common/process/system/machine-size.ts";
import { MIB } from "#common/protocol/limits.ts";

/** From this limit on, the defaults have their full size. They then take up to 650 MiB. */
const FULL_SCALE_BYTES = 1_024 * MIB;
/** Twice the memory of a busy client that no option lowers. */
const ZERO_SCALE_BYTES = 128 * MIB;
/** This scale gives the smallest L1 that works. */
const SCALE_MIN = 1 / 16;
/** The memory of each chunk worker after the first. */
const WORKER_BYTES = 19 * MIB;
/** The memory of each busy reader thread. The default number of them already follows the scale. */
const READER_BYTES = 10 * MIB;

type Sizes = Pick<ClientConfig, "cacheL1MaxBytes" | "hasDefaultL1" | "transferWorkers"> &
  Partial<Pick<MountConfig, "readerThreads" | "heldBy">>;

export interface MemoryBudget {
  /** The factor for each default that takes memory, from 1/16 to 1. */
  readonly memoryScale: number;
  readonly cacheL1MaxBytes: number;
  readonly transferWorkers: number;
  /** A warning that the sizes do not fit the limit. null: they fit. */
  readonly warning: string | null;
}

/** Explicit sizes stay as they are. `limitBytes` is Infinity without a limit. The mounts of one `kiseki run` get equal shares of it. */
export function memoryBudget(asked: Sizes, limitBytes: number, workersForCores = defaultWorkerCount()): MemoryBudget {
  const mounts = asked.heldBy?.mounts ?? 1;
  const memoryScale = Math.min(1, Math.max(SCALE_MIN, (limitBytes / mounts - ZERO_SCALE_BYTES) / (FULL_SCALE_BYTES - ZERO_SCALE_BYTES)));
  const scaled = (count: number): number => Math.max(1, Math.floor(count * memoryScale));
  const cacheL1MaxBytes = asked.hasDefaultL1 === true ? scaled(asked.cacheL1MaxBytes / MIB) * MIB : asked.cacheL1MaxBytes;
  const transferWorkers = asked.transferWorkers ?? scaled(workersForCores);
  const readerThreads = asked.readerThreads ?? 0;
  const neededBytes = mounts * (CLIENT_BYTES + cacheL1MaxBytes + (transferWorkers - 1) * WORKER_BYTES) + readerThreads * READER_BYTES;
  const explicit = [
    ...(asked.hasDefaultL1 === true ? [] : [`cache_l1_max=${formatSize(cacheL1MaxBytes)}`]),
    ...((asked.transferWorkers ?? 1) === 1 ? [] : [`transfer_workers=${transferWorkers}`]),
    ...(readerThreads === 0 ? [] : [`reader_threads=${readerThreads}`]),
  ];
  const warning = neededBytes > limitBytes ? describeShortage(neededBytes, limitBytes, explicit) : null;
  return { memoryScale, cacheL1MaxBytes, transferWorkers, warning };
}

function describeShortage(neededBytes: number, limitBytes: number, options: readonly string[]): string {
  const [needed, limit] = [neededBytes, limitBytes].map((bytes) => formatSize(Math.round(bytes / MIB) * MIB));
  const remedy = options.length === 0 ? "raise the limit" : `raise the limit, or lower ${options.join(" or ")}`;
  return `kiseki can need ${needed}, which does not fit the cgroup's memory limit of ${limit}, so the kernel may kill it; ${remedy}`;
}

/** Applies the budget, and warns if it cannot fit. `cgroupOf`: a process in the cgroup that will be charged. */
export function withinMemory<C extends ClientConfig>(config: C, log: Logger, cgroupOf: number | "self" = "self"): C {
  const { memoryBytes } = controlGroupLimits(`/proc/${cgroupOf}`);
  const { warning, ...sizes } = memoryBudget(config, memoryBytes);
  if (sizes.memoryScale < 1) log.info({ memoryBytes, ...sizes }, "the defaults are lowered to fit the cgroup's memory limit");
  if (warning !== null) {
    log.warn({}, warning);
    warnAtStartup(warning);
  }
  return { ...config, ...sizes };
}
