/** Implements `kiseki cache stats` and `kiseki cache wipe`. */

import { failureOf } from "#client/assembly/error-messages.ts";
import type { WipeReport } from "#client/control/control.ts";
import type { CacheStats } from "#client/control/stats.ts";
import { pause } from "#common/async/pause.ts";
import { CommandError, ExitStatus, reportFailure } from "#common/process/failure.ts";
import type { RuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { printable } from "#common/process/printable.ts";
import { isRunning } from "#common/process/system/start-ticks.ts";
import { locate } from "../shared/mounts/mounted-path.ts";
import { askMount, chosenMounts } from "../shared/mounts/running-mounts.ts";
import { parseInterval } from "../shared/options/interval.ts";
import { humanBytes } from "../shared/output/quantities.ts";
import { statsTable } from "./table.ts";

const WATCH_DEFAULT = "2";

interface CacheStatsOptions {
  readonly json?: boolean;
  /** The refresh interval; true means every two seconds. */
  readonly watch?: string | true;
}

interface CacheWipeOptions {
  readonly json?: boolean;
}

/** An unresponsive mount is reported, and the others are still shown. @throws CommandError if no mount responds */
async function statsOf(entries: readonly RuntimeEntry[]): Promise<CacheStats[]> {
  const asked = await Promise.allSettled(entries.map((entry) => askMount(entry, (client) => client.stats())));
  const responses = asked.filter((result) => result.status === "fulfilled").map(({ value }) => value);
  for (const [i, result] of asked.entries()) {
    const entry = entries[i];
    if (result.status === "fulfilled" || entry === undefined) continue;
    if (responses.length === 0) throw result.reason;
    // The mount may have exited since it was listed.
    if (isRunning(entry)) process.exitCode = reportFailure(failureOf(result.reason));
  }
  return responses;
}

/** @throws CommandError */
export async function cacheStats(mountpoint: string | undefined, options: CacheStatsOptions): Promise<void> {
  const intervalMs = options.watch === undefined ? null : parseInterval("--watch", options.watch === true ? WATCH_DEFAULT : options.watch);
  const show = (all: readonly CacheStats[]): void => {
    const text = options.json === true ? all.map((stats) => JSON.stringify(stats)).join("\n") : all.map(statsTable).join("\n\n");
    process.stdout.write(`${text}\n`);
  };
  const stop = intervalMs === null ? null : untilStopped();
  do {
    const all = await statsOf(chosenMounts(mountpoint));
    // Cursor home and erase below (ECMA-48 CUP, ED) redraw the screen without flicker.
    if (intervalMs !== null && options.json !== true && process.stdout.isTTY) process.stdout.write("\x1b[H\x1b[J");
    show(all);
    if (intervalMs !== null && stop !== null) await pause(intervalMs, stop);
  } while (stop?.aborted === false);
}

/** @throws CommandError */
export async function cacheWipe(mountpoint: string | undefined, options: CacheWipeOptions): Promise<void> {
  for (const entry of chosenMounts(mountpoint)) {
    if (mountpoint !== undefined && locate(mountpoint, { follow: true })?.treePath !== "/")
      throw new CommandError(ExitStatus.failure, `${mountpoint}: only a whole mount's cache can be wiped; give ${entry.mountpoint}`);
    const report = await askMount(entry, (client) => client.wipe());
    process.stdout.write(
      `${options.json === true ? JSON.stringify({ mountpoint: entry.mountpoint, ...report }) : wiped(printable(entry.mountpoint), report)}\n`,
    );
  }
}

function wiped(mountpoint: string, { l1Bytes, l2Bytes, datasets }: WipeReport): string {
  const staged = datasets === 0 ? "" : `, including ${datasets} staged dataset${datasets === 1 ? "" : "s"}`;
  return `${mountpoint}: wiped ${humanBytes(l1Bytes)} in memory and ${humanBytes(l2Bytes)} on disk${staged}`;
}
