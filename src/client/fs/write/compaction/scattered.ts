/** Finds the parts of a file whose bytes lie in many places, so that a reader needs a request for each. */
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import type { ChunkSource, StoredMap } from "../../records/composition.ts";
import type { Piece } from "./relocation.ts";

/** A chunk-sized window with this many places has 256 KiB in each, on average. Larger ones are read at about full speed. */
const PLACES_MIN = 16;

/** The pieces of a region's scattered windows, in file order. Only chunks for which `mayMove` is true count. */
export function scatteredPieces({ extents }: StoredMap, mayMove: (chunk: ChunkSource) => boolean = () => true): Piece[] {
  if (extents.length < PLACES_MIN) return [];
  const windows: Piece[][] = [];
  for (const { start, end, source, offset } of extents) {
    if (source.kind !== "chunk" || !mayMove(source)) continue;
    const index = Math.floor(start / CHUNK_MAX_BYTES);
    windows[index] ??= [];
    windows[index].push({ source, offset, length: end - start });
  }
  return windows.filter((pieces) => placesOf(pieces) >= PLACES_MIN).flat();
}

/** Pieces that follow each other in one chunk are one place, even if the file has a hole between them. */
function placesOf(pieces: readonly Piece[]): number {
  return pieces.filter(({ source, offset }, i) => {
    const before = pieces[i - 1];
    return before?.source.key !== source.key || before.offset + before.length !== offset;
  }).length;
}
