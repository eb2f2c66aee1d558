/** The pages that name each other page's kind and parent, in a database that can shrink (sqlite.org/fileformat.html, section 1.8). */
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import type { PageFile } from "./page-file.ts";

type Pages = Pick<PageFile, "read">;

/** A pointer map has an entry for each of the pages that follow it. */
const ENTRY_BYTES = 5;
const SPAN_PAGES = Math.floor(PAGE_BYTES / ENTRY_BYTES) + 1;
const FIRST_MAP = 2;
const Kind = { none: 0, root: 1, firstOverflow: 3, laterOverflow: 4, btree: 5 } as const;

function mapOf(page: number): number {
  return page - ((page - FIRST_MAP) % SPAN_PAGES);
}

/** The file's first page and the maps have no entry. */
function entryOf(file: Pages, page: number): { kind: number; parent: number } {
  const map = mapOf(page);
  if (page <= Math.max(map, FIRST_MAP)) return { kind: Kind.none, parent: 0 };
  const [content, at] = [file.read(map), (page - map - 1) * ENTRY_BYTES];
  return { kind: content.readUInt8(at), parent: content.readUInt32BE(at + 1) };
}

/** Page 2 is the first pointer map, whose first entry is a root. In a database from before release 0.6.0 it is a root itself. */
export function hasPointerMap(file: Pages): boolean {
  return file.read(FIRST_MAP).readUInt8(0) === Kind.root;
}

/** Whether the pointer map lists a page as part of a tree, or null if that map is bad. */
export function isMapped(file: PageFile, page: number): boolean | null {
  if (mapOf(page) === page) return false;
  if (file.bad.has(mapOf(page))) return null;
  const { kind } = entryOf(file, page);
  return kind === Kind.none ? null : kind === Kind.root || kind === Kind.btree;
}

/** The page at which an overflow page's row begins, or any other page itself. null: the way leads over a page in `seen`, which it extends. */
export function pageWithRowOf(file: Pages, page: number, seen: Set<number>): number | null {
  for (let at = page; at > 0 && !seen.has(at);) {
    seen.add(at);
    const { kind, parent } = entryOf(file, at);
    if (kind !== Kind.firstOverflow && kind !== Kind.laterOverflow) return at;
    at = parent;
  }
  return null;
}
