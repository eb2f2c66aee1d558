/** The objects of `kiseki clients --json`. Those of one refresh have the same `time`. */
import type { RatedClient, Rates } from "#common/protocol/model/client-loads.ts";
import type { Group, Grouping } from "./groups.ts";

const UNKNOWN: Record<keyof Rates, null> = {
  requestsPerSecond: null,
  receivedBytesPerSecond: null,
  sentBytesPerSecond: null,
  cpuSecondsPerSecond: null,
};

export function clientJson({ client: { info, label, threadUs, lockWaits }, rates }: RatedClient, nowMs: number): object {
  const { session, sinceMs, silentMs, ...rest } = info;
  return {
    session: session.toHex(),
    ...rest,
    since: new Date(nowMs - sinceMs).toISOString(),
    lastHeard: new Date(nowMs - silentMs).toISOString(),
    label,
    cpuSeconds: threadUs / 1e6,
    ...(rates ?? UNKNOWN),
    lockWaits: lockWaits.map(({ holder, ...file }) => ({ ...file, holder: { ...holder, session: holder.session.toHex() } })),
    time: new Date(nowMs).toISOString(),
  };
}

export function groupJson({ name, tenant, clients, rates }: Group, by: Grouping, nowMs: number): object {
  return { [by]: name, ...(tenant !== null && { tenant }), clients, ...rates, time: new Date(nowMs).toISOString() };
}
