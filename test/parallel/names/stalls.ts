/** Finds calls that took too long. A busy or paused machine is no excuse beyond the time in which it ran no process at all. */
import type { Outcome } from "./callers.ts";
import { type Call, show } from "./history.ts";

/** The calls that overlap a stall, and that a report shows, took at least this long. */
const WAITING_MS = 500;

/** The call's time without the pauses. A deadlock needs no CPU, so it causes none. */
export function durationMs({ beginMs, endMs }: Call, pauses: Outcome["pauses"]): number {
  return pauses.reduce((left, [from, to]) => left - Math.max(0, Math.min(to, endMs) - Math.max(from, beginMs)), endMs - beginMs);
}

export function findStall({ calls, pauses, isComplete }: Outcome, limitMs: number): string | null {
  const stalled = calls.find((call) => durationMs(call, pauses) > limitMs);
  if (stalled === undefined && isComplete) return null;
  const waiting = calls.filter((call) => call.endMs - call.beginMs >= WAITING_MS).sort((a, b) => a.beginMs - b.beginMs);
  const title = isComplete ? `a call took ${Math.round(durationMs(stalled, pauses))} ms` : "a process hangs or has failed";
  return [title, ...waiting.map(show)].join("\n");
}
