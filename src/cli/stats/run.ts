/** Implements `kiseki stats`. */

import { pause } from "#common/async/pause.ts";
import type { RuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { untilStopped } from "#common/process/lifecycle/stop-signal.ts";
import { askMount, chosenMount } from "../shared/mounts/running-mounts.ts";
import { parseCount, parseInterval } from "../shared/options/interval.ts";
import { detailLines, detailsBetween } from "./details.ts";
import { ratesBetween, type Sample } from "./rates.ts";
import { headerLines, rateLine } from "./table.ts";

/** Keeps the header on the screen. */
const LINES_BETWEEN_HEADERS = 20;
/** Cursor home, and erase below. */
const CLEAR_SCREEN = "\x1b[H\x1b[J";

interface StatsOptions {
  readonly interval: string;
  readonly count?: string;
  readonly operations?: boolean;
  readonly json?: boolean;
}

function showScreen(lines: readonly string[]): void {
  const { isTTY, rows } = process.stdout;
  if (isTTY && rows > 1) process.stdout.write(`${CLEAR_SCREEN}${lines.slice(0, rows - 1).join("\n")}\n`);
  else process.stdout.write(`${lines.join("\n")}\n\n`);
}

async function sample(entry: RuntimeEntry): Promise<Sample> {
  return await askMount(entry, async (client) => {
    const [activity, cache] = await Promise.all([client.activity(), client.stats()]);
    return { atMs: performance.now(), activity, cache };
  });
}

/** @throws CommandError */
export async function stats(mountpoint: string, options: StatsOptions): Promise<void> {
  const intervalMs = parseInterval("--interval", options.interval);
  const count = options.count === undefined ? Number.POSITIVE_INFINITY : parseCount("--count", options.count);
  const entry = chosenMount(mountpoint);
  const stop = untilStopped();
  let before = await sample(entry);
  for (let lines = 0; lines < count; lines++) {
    await pause(intervalMs, stop);
    if (stop.aborted) return;
    const after = await sample(entry);
    const rates = ratesBetween(before, after);
    const details = detailsBetween(before, after);
    before = after;
    if (options.json === true) process.stdout.write(`${JSON.stringify({ time: new Date().toISOString(), ...rates, ...details })}\n`);
    else if (options.operations === true) showScreen([...headerLines(), rateLine(rates), ...detailLines(details)]);
    else {
      if (lines % LINES_BETWEEN_HEADERS === 0) process.stdout.write(`${headerLines().join("\n")}\n`);
      process.stdout.write(`${rateLine(rates)}\n`);
    }
  }
}
