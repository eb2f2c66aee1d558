/** Fits a mount's reader threads to its job. */
import { type MountConfig, READER_THREADS_MAX } from "#common/config/mount-config.ts";

/** A thread waits for an NVMe disk for about a fifth of its time, so a job gets more threads than it has CPUs. */
const THREADS_FOR_CPU = 1.25;
/** With fewer CPUs, switching between threads costs more than reading a tiny file, which is usually in the page cache. */
const TINY_FILES_CPUS_MIN = 4;

export interface ReaderPlan {
  readonly count: number;
  /** Whether the threads are worth waking for files whose content is in their record. */
  readonly takesTinyFiles: boolean;
}

/** A site that sets transfer_workers has said how many threads the mount may keep busy, whatever the size of the job. */
export function planReaders(
  { readerThreads, transferWorkers, memoryScale = 1 }: Pick<MountConfig, "readerThreads" | "transferWorkers" | "memoryScale">,
  cpus: number,
): ReaderPlan {
  const cpusWithinMemory = Math.floor(READER_THREADS_MAX * memoryScale) / THREADS_FOR_CPU;
  const usableCpus = Math.min(cpus, cpusWithinMemory);
  const workers = transferWorkers ?? 0;
  const count = readerThreads ?? Math.min(READER_THREADS_MAX, Math.max(workers, Math.ceil(usableCpus * THREADS_FOR_CPU)));
  return { count, takesTinyFiles: (readerThreads ?? Math.max(workers, usableCpus)) >= TINY_FILES_CPUS_MIN };
}
