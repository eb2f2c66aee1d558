/** Interval and count options of commands that poll. */
import { parseQuantity, parseSeconds } from "#common/config/syntax/units.ts";
import { usageError } from "#common/process/failure.ts";

/** Faster polling would mostly measure itself. */
const INTERVAL_MIN_MS = 100;
const INTERVAL_MAX_MS = 86_400_000;

/** @param option its name, for the message @throws CommandError */
export function parseInterval(option: string, text: string, maxMs = INTERVAL_MAX_MS): number {
  const ms = parseSeconds(text);
  if (ms === null || ms < INTERVAL_MIN_MS || ms > maxMs) {
    const most = maxMs === INTERVAL_MAX_MS ? "a day" : `${maxMs / 1_000} seconds`;
    throw usageError(`${option} ${text}: expected a time from 0.1 seconds to ${most}, such as 2 or 500ms`);
  }
  return ms;
}

/** @throws CommandError */
export function parseCount(option: string, text: string): number {
  const count = parseQuantity(text);
  if (count === null || count < 1) throw usageError(`${option} ${text}: expected a number, 1 or more`);
  return count;
}
