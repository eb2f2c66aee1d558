/** Ends a run of staging at its timeout or its cancellation, with a message that says which it was. */
import { StagingError } from "#client/cache/disk/staging-error.ts";
import type { RunOptions } from "./reports.ts";

export interface StageOptions extends Partial<RunOptions> {
  /** Staging fails with StagingError "timeout" after this time. */
  readonly timeoutMs?: number;
  /** Only cache the content: see Manifest.isWarmed. */
  readonly warms?: boolean;
}

const DATA_STAYS = "the data fetched so far is kept for the next attempt";

/** `ending` is aborted with an Error when the client's caches end. @throws StagingError, and the other errors of `run` */
export async function withinLimits<T>(
  path: string,
  options: StageOptions,
  ending: AbortSignal,
  run: (options: RunOptions) => Promise<T>,
): Promise<T> {
  const { signal, timeoutMs, verifies = false, onProgress = () => {} } = options;
  const timeout = timeoutMs === undefined ? null : AbortSignal.timeout(timeoutMs);
  const ended = AbortSignal.any([ending, signal, timeout].filter((each) => each != null));
  try {
    return await run({ signal: ended, verifies, onProgress });
  } catch (error) {
    if (error instanceof StagingError) throw error;
    if (timeout?.aborted === true)
      throw new StagingError("timeout", `${path}: not staged within ${(timeoutMs ?? 0) / 1_000} s; ${DATA_STAYS}`);
    if (ending.aborted) throw new StagingError("cancelled", `${path}: staging stopped because ${ending.reason.message}`);
    if (ended.aborted) throw new StagingError("cancelled", `${path}: staging was cancelled; ${DATA_STAYS}`);
    throw error;
  }
}
