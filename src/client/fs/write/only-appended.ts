/** Detects flushes that consist only of O_APPEND writes, which a rebase may move (merge-append.ts). */
import type { DirtyLayer } from "../inodes/file-content.ts";
import { REGION_BYTES } from "../posix/offsets.ts";

/** Whether the layer has nothing below its appended bytes, except what the flush has copied from the stored file. */
export function isOnlyAppended({ appendFrom, regions, copied }: DirtyLayer): boolean {
  if (typeof appendFrom !== "number") return false;
  const below = (region: number, start: number, end: number): number =>
    Math.max(0, Math.min(end, appendFrom - region * REGION_BYTES) - start);
  let written = 0;
  for (const [region, { extents }] of regions) for (const { start, end } of extents) written += below(region, start, end);
  for (const { region, start, end } of copied) written -= below(region, start, end);
  return written === 0;
}
