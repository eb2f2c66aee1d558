/** Tells which pages of a database its commits have put into the WAL (sqlite.org/fileformat2.html, section 4). */
import type { Database } from "bun:sqlite";
import { closeSync, openSync, readSync } from "node:fs";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";

/** Header sizes of the file and of a frame. A frame's header begins with the number of its page. */
export const WAL_HEADER_BYTES = 32;
export const FRAME_HEADER_BYTES = 24;
/** The offset of a number in the file's header that changes whenever the WAL starts over. */
const SALT_AT = 16;

export class WalPages {
  readonly #db: Database;
  readonly #path: string;
  #visited = { salt: 0, frames: 0 };

  constructor(db: Database, databasePath: string) {
    this.#db = db;
    this.#path = `${databasePath}-wal`;
  }

  /** The offsets of the pages that were committed since the last call. Call outside a transaction. @throws SQLite and system errors */
  takeNew(): number[] {
    using count = this.#db.prepare<{ log: number }, []>("PRAGMA wal_checkpoint(NOOP)");
    const frames = count.get()?.log ?? 0;
    if (frames <= 0) return [];
    using opened = new DisposableStack();
    const fd = opened.adopt(openSync(this.#path, "r"), closeSync);
    const field = Buffer.alloc(Uint32Array.BYTES_PER_ELEMENT);
    const numberAt = (offset: number): number => {
      readSync(fd, field, 0, field.length, offset);
      return field.readUInt32BE();
    };
    const salt = numberAt(SALT_AT);
    const offsets: number[] = [];
    for (let frame = salt === this.#visited.salt ? this.#visited.frames : 0; frame < frames; frame++)
      offsets.push((numberAt(WAL_HEADER_BYTES + frame * (FRAME_HEADER_BYTES + PAGE_BYTES)) - 1) * PAGE_BYTES);
    this.#visited = { salt, frames };
    return offsets;
  }
}
