/** Decides which snapshots `kiseki snapshot create --keep` counts. */
import { OWN_TIME } from "#common/protocol/model/snapshots.ts";

/** A date with an optional time, or else one number. An earlier number, as in run1-20270108, tells two series apart. */
const COUNTER = /(?:\d{4}-?\d\d-?\d\d[\dTZ:._+-]*|\d+)$/;

/** Whether a name ends in a time or number, without which no other name is in its series. */
export function hasCounter(name: string): boolean {
  return COUNTER.test(name);
}

/**
 * Whether the snapshot `old` is in the series of the new snapshot `name`: the names differ only in the digits of their final time or number.
 * A `prefix` adds the names that begin with it, except those that kiseki has chosen for a longer prefix.
 */
export function isInSeries(old: string, name: string, prefix: string): boolean {
  if (!old.startsWith(prefix)) return false;
  return patternOf(old) === patternOf(name) || (prefix !== "" && old.search(OWN_TIME) <= prefix.length);
}

function patternOf(name: string): string {
  return name.replace(COUNTER, (counter) => counter.replace(/\d+/g, "#"));
}
