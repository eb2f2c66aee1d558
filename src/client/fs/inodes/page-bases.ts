/**
 * The kernel writes back whole pages of a shared mapping, including the bytes that the application did not touch. To tell the two apart, a mount needs
 * each page's base: its content when the kernel cached it (../write/page-merge.ts). Bases refer to immutable chunks and records, so tracking them
 * reads and copies nothing.
 */
import { REGION_BYTES } from "../posix/offsets.ts";
import type { StoredSource } from "../records/composition.ts";
import { type Extent, ExtentMap } from "../records/extent-map.ts";
import type { Source } from "./segment.ts";

/** Zeros. In a map of bases, an uncovered range has no known base. */
const HOLE = { kind: "hole" } as const;

export type Base = StoredSource | typeof HOLE;
export type BaseMap = ExtentMap<Base>;

/** Makes the present bytes of an extent (null: a hole) the base of [start, end). */
export function setBase(map: BaseMap, start: number, end: number, extent: Extent<Source | Base> | null): void {
  if (extent === null) {
    map.set(start, end, HOLE, start);
    return;
  }
  const { source } = extent;
  const offset = extent.offset + (start - extent.start);
  if (source.kind !== "segment") map.set(start, end, source, offset);
  else if (source.stored !== null) map.set(start, end, source.stored, offset);
  else map.set(start, end, { kind: "inline", data: source.copy(offset, end - start) }, 0);
}

/** The bases of pages that the kernel may have cached before another mount changed the file. Any other page equals the mount's present view. */
export class StalePages {
  readonly #regions = new Map<number, BaseMap>();
  /** Regions without a map were holes. */
  restWasHole = false;

  of(region: number): BaseMap {
    let map = this.#regions.get(region);
    if (map === undefined) {
      map = new ExtentMap();
      if (this.restWasHole) setBase(map, 0, REGION_BYTES, null);
      this.#regions.set(region, map);
    }
    return map;
  }

  /** The mount is about to forget a region's stored extents. Older bases stay, and dirty ranges need none, because their bytes do not change. */
  remember(region: number, stored: ExtentMap<StoredSource>, dirty: readonly ExtentMap<Source>[]): void {
    const map: BaseMap = new ExtentMap();
    this.of(region).visit(0, REGION_BYTES, (start, end, older) => {
      if (older !== null) setBase(map, start, end, older);
      else stored.visit(start, end, (from, to, extent) => setBase(map, from, to, extent));
    });
    for (const { extents } of dirty) for (const { start, end } of extents) map.clear(start, end);
    this.#regions.set(region, map);
  }

  get regions(): ReadonlyMap<number, BaseMap> {
    return this.#regions;
  }
}
