/** The table of a manifest that holds the walk's remaining work, which can be as large as the dataset. It is empty after the walk. */
import type { FileId } from "#client/crypto/file-id.ts";
import type { ManifestForm } from "./form/form.ts";
import { Rows } from "./form/rows.ts";
import { SCAN_ROWS, type Tables } from "./tables.ts";

const NO_HASH = new Uint8Array();

/** Paths are for messages, and have one character per byte. */
export interface WalkItems {
  /** A directory to list. */
  directory: { ino: number; fileId: FileId; path: string };
  /** A symbolic link to follow. `ino` is its directory. */
  link: { ino: number; target: string; path: string };
  /** An inode whose records must be fetched individually. */
  inode: { ino: number };
  /** A file whose only missing record is its first region. `size` is the file's. */
  file: { ino: number; size: number };
}

export class WalkQueue {
  readonly #tables: Tables;
  readonly #rows: Rows<{ kind: string; ino: number; hash: Uint8Array; item: string }>;

  constructor(tables: Tables, form: ManifestForm) {
    this.#rows = new Rows(tables, form, { table: "queue", keys: ["kind", "ino", "hash"], values: { item: "text" } });
    this.#tables = tables;
  }

  /** An item is queued once, however often its directory is listed. `hash`: a link's name hash. */
  add<Kind extends keyof WalkItems>(kind: Kind, item: WalkItems[Kind], hash: Uint8Array = NO_HASH): void {
    this.#rows.put({ kind, ino: item.ino, hash, item: JSON.stringify(item) });
  }

  hasInode(ino: number): boolean {
    return this.#tables.get("SELECT 1 FROM queue WHERE kind IN ('inode', 'file') AND ino = ?", ino) !== null;
  }

  /** Removes and returns some items; none if there are no more. */
  take<Kind extends keyof WalkItems>(kind: Kind, limit = SCAN_ROWS): WalkItems[Kind][] {
    const rows = this.#rows.all("SELECT * FROM queue WHERE kind = ? ORDER BY ino, hash LIMIT ?", kind, limit);
    const last = rows.at(-1);
    if (last !== undefined) this.#tables.run("DELETE FROM queue WHERE kind = ? AND (ino, hash) <= (?, ?)", kind, last.ino, last.hash);
    return rows.map(({ item }) => JSON.parse(item) as WalkItems[Kind]);
  }
}
