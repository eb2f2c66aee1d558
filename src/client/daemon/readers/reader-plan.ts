/** Fits a mount's reader threads to its job. */
import { type MountConfig, READER_THREADS_MAX } from "#common/config/mount-config.ts";

/** Each thread waits for its own read of the disk, so a small job needs more threads than it has CPUs. */
const THREADS_MIN = 4;
/** With fewer CPUs, switching between threads costs more than reading a tiny file, which is usually in the page cache. */
const TINY_FILES_CPUS_MIN = 4;

export interface ReaderPlan {
  readonly count: number;
  /** Whether the threads are worth waking for files whose content is in their record. */
  readonly takesTinyFiles: boolean;
}

/** A site that sets transfer_workers has said how many threads the mount may keep busy, so it gets at least as many readers. */
export function planReaders(
  { readerThreads, transferWorkers, memoryScale = 1 }: Pick<MountConfig, "readerThreads" | "transferWorkers" | "memoryScale">,
  cpus: number,
): ReaderPlan {
  const workers = transferWorkers ?? 0;
  const forJob = Math.min(Math.max(THREADS_MIN, Math.ceil(cpus)), Math.floor(READER_THREADS_MAX * memoryScale));
  const count = readerThreads ?? Math.min(READER_THREADS_MAX, Math.max(forJob, workers));
  return { count, takesTinyFiles: (readerThreads ?? Math.min(count, Math.max(cpus, workers))) >= TINY_FILES_CPUS_MIN };
}
