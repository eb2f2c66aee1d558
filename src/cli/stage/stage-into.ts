/** Stages into the pool of a running process, and shows the progress. */
import { ControlUnreachable } from "#client/control/client.ts";
import { ProcessTooOld, type ReportedProgress } from "#client/control/control.ts";
import type { ReportedDataset } from "#client/control/stats.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { printable } from "#common/process/printable.ts";
import { ProgressLine } from "../shared/output/progress-line.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import type { ReachedPool } from "./pools.ts";
import { progressText, RateMeter } from "./progress.ts";
import { warnOfUnstagedLinks } from "./unstaged-links.ts";

/** The time left for the next dataset of a command. null: no limit. @param fromMs default: the first call */
export function countdown(timeoutMs: number | null, fromMs?: number): () => number | null {
  let beginMs = fromMs;
  return () => {
    const nowMs = performance.now();
    beginMs ??= nowMs;
    return timeoutMs === null ? null : Math.max(Math.round(timeoutMs - (nowMs - beginMs)), 1);
  };
}

export function warnOfCorruptKept(path: string): void {
  const cause = "its kept pool is corrupt, and running jobs hold the space for a new one";
  process.stderr.write(`kiseki: warning: ${printable(path)}: ${cause}; the corrupt part is read from the nodes\n`);
}

export interface StageIntoOptions {
  readonly timeoutMs: number | null;
  readonly stop: AbortSignal;
  /** --verify. */
  readonly verify?: boolean;
  /** See StageOptions. A process of 0.10.0 refuses it with ProcessTooOld. */
  readonly warms?: boolean;
}

/**
 * Tells a running mount or daemon to stage `path`, and shows the progress.
 * @throws CommandError if staging is incomplete; fetched data stays in the pool
 */
export async function stageInto(
  pool: Pick<ReachedPool, "client" | "place">,
  path: string,
  options: StageIntoOptions,
): Promise<ReportedDataset> {
  const { timeoutMs, stop, verify = false, warms = false } = options;
  using line = new ProgressLine(`staging ${printable(path)}`, false);
  const rate = new RateMeter();
  const request = { path, ...(timeoutMs !== null && { timeoutSeconds: timeoutMs / 1_000 }), ...(verify && { verify }) };
  let reached: ReportedProgress | null = null;
  const interrupted = (cause: unknown): CommandError => {
    const sequel =
      reached === null || reached.bytesDone === 0
        ? ""
        : `; ${humanBytes(reached.bytesDone)} are in pool ${pool.place.id}; run the same command again to resume`;
    return new CommandError(ExitStatus.failure, `${path}: interrupted${sequel}`, { cause });
  };
  try {
    for await (const event of pool.client.stage(request, stop, warms)) {
      if (event.type === "progress") {
        reached = event.progress;
        const { progress } = event;
        rate.add(progress.bytesDone, performance.now());
        line.show(progress.bytesDone, progress.walked ? progress.bytes : null, () => progressText(progress, rate.bytesPerSecond));
      } else if (event.type === "done") {
        line[Symbol.dispose]();
        warnOfUnstagedLinks(path, reached?.unstagedLinks);
        if (event.dataset.keptPool !== undefined && event.dataset.state === "incomplete") warnOfCorruptKept(path);
        if (!verify || event.verified === true) return event.dataset;
        throw new CommandError(ExitStatus.failure, `${path}: is staged, but not verified: ${new ProcessTooOld().message}`);
      } else {
        throw new CommandError(event.error.exitStatus as ExitStatus, event.error.message);
      }
    }
  } catch (error) {
    if (stop.aborted) throw interrupted(error);
    if (error instanceof ControlUnreachable)
      throw new CommandError(ExitStatus.failure, `${path}: the process of pool ${pool.place.id} has ended`, { cause: error });
    throw error;
  }
  throw new CommandError(ExitStatus.failure, `${path}: the process of pool ${pool.place.id} ended before staging was complete`);
}
