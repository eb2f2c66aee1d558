/** Moves a WAL's commits into its database (sqlite.org/fileformat.html, section 4). SQLite does that only if it can read the schema. */
import { closeSync, fdatasyncSync, ftruncateSync, openSync, readSync, statSync, writeSync } from "node:fs";
import { PageSums } from "#common/sqlite/page-sums.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { FRAME_HEADER_BYTES, WAL_HEADER_BYTES } from "#node/metadata/checkpoint/wal-pages.ts";

/** The magic number of a WAL that a little-endian machine has written. */
const MAGIC = 0x377f0682;
/** The file's header and each frame's header end in the salts, and then the checksum. Each of the two has this size. */
const FIELD_BYTES = 8;
const FRAME_BYTES = FRAME_HEADER_BYTES + PAGE_BYTES;

/** The offset of each page's last committed content, and the database's length in pages. */
function commitsOf(wal: number): { offsets: Map<number, number>; pages: number } {
  let [low, high] = [0, 0];
  const add = (bytes: Buffer): void => {
    for (let at = 0; at < bytes.length; at += FIELD_BYTES) {
      low = (low + bytes.readUInt32LE(at) + high) >>> 0;
      high = (high + bytes.readUInt32LE(at + 4) + low) >>> 0;
    }
  };
  const hasSum = (header: Buffer): boolean =>
    header.readUInt32BE(header.length - FIELD_BYTES) === low && header.readUInt32BE(header.length - 4) === high;
  const saltsOf = (header: Buffer): Buffer => header.subarray(-2 * FIELD_BYTES, -FIELD_BYTES);
  const commits = { offsets: new Map<number, number>(), pages: 0 };
  const [start, frame] = [Buffer.alloc(WAL_HEADER_BYTES), Buffer.alloc(FRAME_BYTES)];
  const header = frame.subarray(0, FRAME_HEADER_BYTES);
  readSync(wal, start, 0, start.length, 0);
  add(start.subarray(0, -FIELD_BYTES));
  if (start.readUInt32BE(0) !== MAGIC || !hasSum(start)) return commits;
  const pending = new Map<number, number>();
  for (let at = WAL_HEADER_BYTES; readSync(wal, frame, 0, FRAME_BYTES, at) === FRAME_BYTES; at += FRAME_BYTES) {
    add(header.subarray(0, FIELD_BYTES));
    add(frame.subarray(FRAME_HEADER_BYTES));
    if (!hasSum(header) || !saltsOf(header).equals(saltsOf(start))) break;
    pending.set(header.readUInt32BE(0), at + FRAME_HEADER_BYTES);
    if (header.readUInt32BE(4) === 0) continue;
    commits.pages = header.readUInt32BE(4);
    for (const [page, offset] of pending) commits.offsets.set(page, offset);
    pending.clear();
  }
  return commits;
}

/** The database must be closed. Its WAL keeps one byte, as after markUnfinished. After a failure, the WAL is complete. @throws system errors */
export function foldWal(path: string): void {
  if ((statSync(`${path}-wal`, { throwIfNoEntry: false })?.size ?? 0) <= 1) return;
  using opened = new DisposableStack();
  const wal = opened.adopt(openSync(`${path}-wal`, "r+"), closeSync);
  const { offsets, pages } = commitsOf(wal);
  if (pages > 0) {
    const fd = opened.adopt(openSync(path, "r+"), closeSync);
    const sums = opened.use(new PageSums(path));
    const content = new Uint8Array(PAGE_BYTES);
    for (const [page, offset] of offsets) {
      if (page > pages) continue;
      readSync(wal, content, 0, PAGE_BYTES, offset);
      for (let done = 0; done < PAGE_BYTES;) done += writeSync(fd, content, done, PAGE_BYTES - done, (page - 1) * PAGE_BYTES + done);
      sums.written(page, content);
    }
    sums.truncate(pages);
    ftruncateSync(fd, pages * PAGE_BYTES);
    fdatasyncSync(fd);
    sums.sync();
  }
  ftruncateSync(wal, 1);
  fdatasyncSync(wal);
}
