/** A store is listed in CHUNK_PARTS parts, and each part in pages: at 10^9 chunks a part has 4 million. */

import { discard } from "#common/discard.ts";
import { CHUNK_PARTS } from "#common/protocol/limits.ts";

/** Entries of a page at most. S3 returns no more. */
export const PAGE_ENTRIES_MAX = 1_000;
/** Parts that are listed concurrently, because each page is a round trip to an object store. */
export const PARTS_AT_ONCE = 8;

export interface ListingOptions {
  /** The parts from `first` up to, but without, `end`. By default all. */
  readonly first?: number;
  readonly end?: number;
  /** Ends the listing early, without an error. */
  readonly stop?: AbortSignal;
}

/** The pages of several parts, in any order. At most PARTS_AT_ONCE pages are in memory. */
export async function* pagesOfParts<T>(
  pagesOf: (part: number) => AsyncIterable<T[]>,
  { first = 0, end = CHUNK_PARTS, stop }: ListingOptions = {},
): AsyncGenerator<T[]> {
  let open: AsyncIterator<T[]>[] = [];
  try {
    for (let part = first; (part < end || open.length > 0) && stop?.aborted !== true;) {
      while (part < end && open.length < PARTS_AT_ONCE) open.push(pagesOf(part++)[Symbol.asyncIterator]());
      const results = await Promise.all(open.map((pages) => pages.next()));
      open = open.filter((_, i) => results[i]?.done !== true);
      for (const result of results) if (result.done !== true) yield result.value;
    }
  } finally {
    await Promise.all(open.map((pages) => pages.return?.().catch(discard)));
  }
}

/** Joins pages until they have at least `count` entries. */
export async function* joinPages<T>(pages: AsyncIterable<T[]>, count: number): AsyncGenerator<T[]> {
  let joined: T[] = [];
  for await (const page of pages) {
    for (const entry of page) joined.push(entry);
    if (joined.length < count) continue;
    yield joined;
    joined = [];
  }
  if (joined.length > 0) yield joined;
}
