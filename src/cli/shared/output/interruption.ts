import { CommandError, ExitStatus } from "#common/process/failure.ts";

/** Awaits a resumable job. If a signal interrupts it, the error says how to resume. */
export async function explainingInterruption<T>(job: Promise<T>, stop: AbortSignal): Promise<T> {
  try {
    return await job;
  } catch (error) {
    if (stop.aborted) throw new CommandError(ExitStatus.failure, "interrupted; run the same command again to resume", { cause: error });
    throw error;
  }
}
