/** The faults of a disk, for a closed file. */
import { readFileSync, writeFileSync } from "node:fs";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";

/** "stale" is a lost write, and "misplaced" one that went to another page. */
export const FAULTS = ["flip", "zero", "stale", "misplaced", "cut"] as const;
export type Fault = (typeof FAULTS)[number];

/** Enough to hit the only page of thousands that has changed. */
const TRIES_MAX = 100_000;

interface Chance {
  below(limit: number): number;
}

function withFault(content: Buffer, fault: Fault, chance: Chance, earlier: Buffer): Buffer {
  const somePage = (): number => chance.below(Math.ceil(content.length / PAGE_BYTES)) * PAGE_BYTES;
  const [at, changed] = [somePage(), Buffer.from(content)];
  const end = Math.min(at + PAGE_BYTES, content.length);
  if (fault === "cut") return changed.subarray(0, [0, at, chance.below(content.length)][chance.below(3)]);
  if (fault === "zero") changed.fill(0, at, end);
  else if (fault === "flip") changed[at + chance.below(end - at)] ^= 1 << chance.below(8);
  else if (fault === "misplaced") content.subarray(somePage()).copy(changed, at, 0, PAGE_BYTES);
  else if (at < earlier.length) earlier.copy(changed, at, at, end);
  return changed;
}

/** Changes the file in any case. `earlier` is its content before some writes. */
export function injectFault(path: string, fault: Fault, chance: Chance, earlier: Buffer): void {
  const content = readFileSync(path);
  let changed = content;
  for (let tries = 0; changed.equals(content); tries++) {
    if (tries === TRIES_MAX) throw new Error(`${path}: the fault "${fault}" changes nothing`);
    changed = withFault(content, fault, chance, earlier);
  }
  writeFileSync(path, changed);
}
