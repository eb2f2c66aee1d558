/** Finds calls that took too long. A busy or paused machine is no excuse beyond the time in which it ran no process at all. */
import type { Outcome } from "./callers.ts";
import { type Call, type History, mayChange, namesOf, RENAMES, show } from "./history.ts";

/** The calls that overlap a stall, and that a report shows, took at least this long. */
const WAITING_MS = 500;
/** A mount caches absent names only in a directory that has not changed for 5 s, by an mtime in whole seconds. */
const SETTLED_MS = 4_000;

/** The call's time without the pauses. A deadlock needs no CPU, so it causes none. Each read of a long listing is a call of its own. */
export function durationMs(call: Call, pauses: Outcome["pauses"]): number {
  const [beginMs, endMs] = call.slowestPart ?? [call.beginMs, call.endMs];
  return pauses.reduce((left, [from, to]) => left - Math.max(0, Math.min(to, endMs) - Math.max(from, beginMs)), endMs - beginMs);
}

export function findStall({ calls, pauses, isComplete }: Outcome, limitMsOf: (call: Call) => number): string | null {
  const stalled = calls.find((call) => durationMs(call, pauses) > limitMsOf(call));
  if (stalled === undefined && isComplete) return null;
  const waiting = calls.filter((call) => call.endMs - call.beginMs >= WAITING_MS).sort((a, b) => a.beginMs - b.beginMs);
  const title = isComplete ? `a call took ${Math.round(durationMs(stalled, pauses))} ms` : "a process hangs or has failed";
  return [title, ...waiting.map(show)].join("\n");
}

/** The names that a call can leave in its kernel's cache. */
function namesUsedBy({ at, to, names = [] }: Call): string[] {
  return [at.descriptor, at.path, to?.descriptor, to?.path, ...names].flatMap((path) => namesOf(path ?? ""));
}

/**
 * Whether another mount has changed a name that this call's mount had cached, before the call ended. Names are compared without their
 * directories, because those can move. `creator` is the mount that has created the tree.
 */
export function followsChangeOfCachedName(call: Call, { tree, calls }: History, creator: number): boolean {
  const startMs = calls.reduce((first, { beginMs }) => Math.min(first, beginMs), call.beginMs);
  const isCached = (name: string, atMs: number): boolean =>
    (creator === call.mount && tree.flatMap(namesOf).includes(name)) ||
    calls.some((own) => own.mount === call.mount && own.beginMs <= atMs && namesUsedBy(own).includes(name));
  const changedBy = ({ kind, at, to, endMs }: Call): string[] => {
    const [source, target] = [at, to ?? at].map(({ path }) => namesOf(path).at(-1));
    if (kind === "chmod" || kind === "utimens") return [];
    if (RENAMES.includes(kind) || kind === "unlink" || kind === "rmdir") return [source, target];
    // A creation that ends late because of this very stall is no excuse for it.
    return Math.min(endMs, call.beginMs) - startMs < SETTLED_MS ? [] : [target];
  };
  return calls.some(
    (change) =>
      change.mount !== call.mount &&
      mayChange(change) &&
      change.beginMs <= call.endMs &&
      changedBy(change).some((name) => isCached(name, change.endMs)),
  );
}
