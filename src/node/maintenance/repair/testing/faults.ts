/** Faults of a disk in one page of a closed database. */
import { constants, Database } from "bun:sqlite";
import { readFileSync, writeFileSync } from "node:fs";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import type { Chance } from "#test/random/settings.ts";

export const FAULTS = ["flip", "garble", "zero", "stale", "misplace", "cut"] as const;
export type Fault = (typeof FAULTS)[number];

/** The pages of each kind, such as "records leaf". Those of no tree are "map" and "free". */
export function pagesByKind(path: string): Map<string, number[]> {
  using db = new Database(`file:${path}?immutable=1`, constants.SQLITE_OPEN_URI | constants.SQLITE_OPEN_READONLY);
  const used = new Map(db.query("SELECT pageno, name || ' ' || pagetype FROM dbstat").values() as [number, string][]);
  const all = Array.from({ length: readFileSync(path).length / PAGE_BYTES }, (_, i) => i + 1);
  return Map.groupBy(all, (page) => used.get(page) ?? (page === 2 ? "map" : "free"));
}

export function pageOf(file: Buffer, page: number): Buffer {
  return file.subarray((page - 1) * PAGE_BYTES, page * PAGE_BYTES);
}

/** `earlier` is the file's content before the writes that a stale page has lost. */
export function inject(path: string, fault: Fault, page: number, chance: Chance, earlier = Buffer.alloc(0)): void {
  const file = readFileSync(path);
  const content = pageOf(file, page);
  const flips = { flip: 1, garble: 2 + chance.below(20) }[fault as string] ?? 0;
  for (let i = 0; i < flips; i++) content[chance.below(PAGE_BYTES)] ^= 1 << chance.below(8);
  if (fault === "zero" || fault === "stale") content.fill(0);
  if (fault === "stale") pageOf(earlier, page).copy(content);
  if (fault === "misplace") pageOf(file, 1 + chance.below(file.length / PAGE_BYTES)).copy(content);
  writeFileSync(path, fault === "cut" ? file.subarray(0, (page - 1) * PAGE_BYTES + chance.pick([0, 700])) : file);
}
