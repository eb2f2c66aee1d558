/** Reads a process's memory as root: the same bytes that a core dump (gcore) would have. */
import { closeSync, openSync, readFileSync, readSync } from "node:fs";

const PIECE_BYTES = 8 * 2 ** 20;
const PAGEMAP_ENTRY_BYTES = 8;
/** The bits in the last byte of a pagemap entry that mark a page as present or swapped. */
const HAS_CONTENT = 0xc0;

/** The readable address ranges, without the anonymous pages that hold no content. The runtime reserves many GiB of those. */
function* rangesOf(pid: number): Generator<[from: number, to: number]> {
  const pageBytes = Number(Bun.spawnSync(["getconf", "PAGESIZE"]).stdout.toString());
  const pagemap = openSync(`/proc/${pid}/pagemap`, "r");
  using _close = { [Symbol.dispose]: () => closeSync(pagemap) };
  for (const line of readFileSync(`/proc/${pid}/maps`, "latin1").split("\n")) {
    const [addresses = "", mode = "", , , inode] = line.split(" ");
    if (!mode.startsWith("r") || /\[v(var|syscall)/.test(line)) continue;
    const [from = 0, to = 0] = addresses.split("-").map((hex) => Number.parseInt(hex, 16));
    if (inode !== "0") {
      yield [from, to];
      continue;
    }
    const pages = (to - from) / pageBytes;
    const entries = Buffer.alloc(pages * PAGEMAP_ENTRY_BYTES);
    if (readSync(pagemap, entries, 0, entries.length, (from / pageBytes) * PAGEMAP_ENTRY_BYTES) !== entries.length)
      throw new Error(`the pagemap of ${addresses} is incomplete`);
    for (let first = 0, page = 0; page <= pages; page++) {
      if (page < pages && (entries[(page + 1) * PAGEMAP_ENTRY_BYTES - 1] & HAS_CONTENT) !== 0) continue;
      if (page > first) yield [from + first * pageBytes, from + page * pageBytes];
      first = page + 1;
    }
  }
}

/**
 * Counts each needle in the readable memory of a stopped process (SIGSTOP). File-backed memory (executables, libraries, L2 pages) is
 * included; device memory is not.
 */
export function countInImage(pid: number, needles: readonly Uint8Array[]): number[] {
  const counts = needles.map(() => 0);
  const overlap = Math.max(...needles.map(({ length }) => length)) - 1;
  const piece = Buffer.alloc(PIECE_BYTES + overlap);
  const memory = openSync(`/proc/${pid}/mem`, "r");
  try {
    for (const [from, to] of rangesOf(pid)) {
      let kept = 0;
      for (let at = from; at < to;) {
        const length = Math.min(PIECE_BYTES, to - at);
        let got = 0;
        try {
          got = readSync(memory, piece, kept, length, at);
        } catch {
          break; // an unreadable page, such as one of a truncated file
        }
        if (got === 0) break;
        const text = piece.subarray(0, kept + got);
        needles.forEach((needle, i) => {
          for (let found = text.indexOf(needle); found >= 0; found = text.indexOf(needle, found + 1)) {
            if (found + needle.length > kept || kept === 0) counts[i] = (counts[i] ?? 0) + 1;
          }
        });
        kept = Math.min(overlap, text.length);
        text.copyWithin(0, text.length - kept);
        at += got;
      }
    }
  } finally {
    closeSync(memory);
  }
  return counts;
}
