/** Shows each page that one connection of bun:sqlite reads from its database file, or writes to it. SQLite still does the I/O. */
import { CFunction, FFIType, type FFITypeOrString, JSCallback, type Pointer, toArrayBuffer } from "bun:ffi";
import { Database } from "bun:sqlite";
import { ReplacedMethods, SqliteStatus } from "./io-methods.ts";

/** SQLite's default, which every release has used. */
export const PAGE_BYTES = 4_096;

/** Pages count from 1. `content` is valid only during the call. An exception fails SQLite's statement as an I/O error. */
export interface PageHooks {
  /** `content` is null if the file ends too early. False fails the statement with SQLITE_CORRUPT. */
  accepts(page: number, content: Uint8Array | null): boolean;
  written(page: number, content: Uint8Array): void;
  /** The file is about to be cut to this many pages. */
  truncating(pages: number): void;
  /** The file has been synced. */
  synced(): void;
  closed(): void;
}

/** By the address of the sqlite3_file. It holds the connection, because no callback may run inside the garbage collector. */
const connections = new Map<number, { readonly db: Database; readonly hooks: PageHooks }>();
const wholePage = new Uint8Array(PAGE_BYTES);

const TRANSFER: FFITypeOrString[] = ["ptr", "ptr", "int", FFIType.i64_fast];
const { OK, IOERR, CORRUPT, IOERR_SHORT_READ } = SqliteStatus;

type Inner = (...values: (number | Uint8Array | undefined)[]) => number;
type Outer = (hooks: PageHooks, inner: Inner, file: Pointer, first: number, second: number, third: number) => number;

function wrap(original: Pointer, args: FFITypeOrString[], outer: Outer): JSCallback {
  const inner = CFunction({ ptr: original, args, returns: "int" }) as unknown as Inner;
  const call = (file: Pointer, first: number, second: number, third: number): number => {
    try {
      const connection = connections.get(file);
      return connection === undefined ? IOERR : outer(connection.hooks, inner, file, first, second, third);
    } catch {
      return IOERR;
    }
  };
  return new JSCallback(call, { args, returns: "int" });
}

/** A checkpoint passes all pages in one buffer. */
let last = { buffer: 0, view: wholePage };

function pageAt(buffer: number): Uint8Array {
  if (buffer !== last.buffer) last = { buffer, view: new Uint8Array(toArrayBuffer(buffer as Pointer, 0, PAGE_BYTES)) };
  return last.view;
}

const read: Outer = (hooks, inner, file, buffer, length, position) => {
  const status = inner(file, buffer, length, position);
  // Only the change counter is read from the middle of a page.
  if (position % PAGE_BYTES !== 0) return status;
  // Of a large value's last page, SQLite reads only the used part.
  const isWhole = length === PAGE_BYTES;
  const pageStatus = isWhole ? status : inner(file, wholePage, PAGE_BYTES, position);
  if (pageStatus !== OK && pageStatus !== IOERR_SHORT_READ) return pageStatus;
  const content = pageStatus !== OK ? null : isWhole ? pageAt(buffer) : wholePage;
  return hooks.accepts(position / PAGE_BYTES + 1, content) ? status : CORRUPT;
};

const methods = new ReplacedMethods((original) => ({
  read: wrap(original("read"), TRANSFER, read),
  write: wrap(original("write"), TRANSFER, (hooks, inner, file, buffer, length, position) => {
    if (length !== PAGE_BYTES) return IOERR;
    const status = inner(file, buffer, length, position);
    if (status === OK) hooks.written(position / PAGE_BYTES + 1, pageAt(buffer));
    return status;
  }),
  truncate: wrap(original("truncate"), ["ptr", FFIType.i64_fast], (hooks, inner, file, bytes) => {
    hooks.truncating(bytes / PAGE_BYTES);
    return inner(file, bytes);
  }),
  sync: wrap(original("sync"), ["ptr", "int"], (hooks, inner, file, flags) => {
    const status = inner(file, flags);
    if (status === OK) hooks.synced();
    return status;
  }),
  close: wrap(original("close"), ["ptr"], (hooks, inner, file) => {
    connections.delete(file);
    const status = inner(file);
    hooks.closed();
    return status;
  }),
}));

/**
 * Call it once, before the first statement. The connection must be closed by hand, which then also finalizes its statements.
 *
 * In a Worker that is being terminated, a callback returns SQLITE_OK without running. So a Worker that writes must end by itself.
 */
export function hookPages(db: Database, hooks: PageHooks): void {
  connections.set(methods.install(db), { db, hooks });
  // Otherwise the garbage collector would close the file, together with the last statement.
  db.close = () => Database.prototype.close.call(db, true);
}
