/**
 * Where bytes of old chunks lie in new ones. Chunks are immutable, so this stays true whatever happens to the file. Applied to a region's
 * newest map, it changes no content, and leaves the writes that came during the copying in place.
 */
import type { Base } from "../../inodes/page-bases.ts";
import type { ChunkSource } from "../../records/composition.ts";
import { ExtentMap } from "../../records/extent-map.ts";

/** Bytes of a chunk. */
export interface Piece {
  readonly source: ChunkSource;
  readonly offset: number;
  readonly length: number;
}

export function lengthOf(pieces: readonly Piece[]): number {
  return pieces.reduce((sum, { length }) => sum + length, 0);
}

export class Relocation {
  /** The new places, by the key of the old chunk, and then by the offset in it. */
  readonly #places = new Map<string, ExtentMap<ChunkSource>>();

  /** `target` consists of these pieces. */
  add(pieces: readonly Piece[], target: ChunkSource): void {
    let at = 0;
    for (const { source, offset, length } of pieces) {
      this.#places.getOrInsertComputed(source.key, () => new ExtentMap()).set(offset, offset + length, target, at);
      at += length;
    }
  }

  /** The extents to lay over the map. */
  changesOf({ extents }: Pick<ExtentMap<Base>, "extents">): ExtentMap<ChunkSource> {
    const changes = new ExtentMap<ChunkSource>();
    for (const { start, end, source, offset } of extents) {
      if (source.kind !== "chunk") continue;
      this.#places.get(source.key)?.visit(offset, offset + (end - start), (from, to, place) => {
        if (place !== null) changes.set(start + (from - offset), start + (to - offset), place.source, place.offset + (from - place.start));
      });
    }
    return changes;
  }
}
