/** The tables of a manifest with the directories on the paths to the dataset and to its links' targets, for use while no node is reachable. */
import type { Counters, StoredRecord } from "#common/protocol/messages.ts";
import { inodeKey, inodeOfKey } from "#common/protocol/model/record-keys.ts";
import type { KeyFilter } from "./key-filter.ts";
import { SCAN_ROWS, type Tables } from "./tables.ts";

export const ANCESTORS_SCHEMA = `
CREATE TABLE above (key BLOB PRIMARY KEY, version INTEGER NOT NULL, link INTEGER NOT NULL, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE above_folder (ino INTEGER PRIMARY KEY, links INTEGER NOT NULL, entries INTEGER NOT NULL,
  mtimeSec INTEGER NOT NULL, mtimeNsec INTEGER NOT NULL, bumps INTEGER NOT NULL);`;

export class Ancestors {
  readonly #tables: Tables;
  readonly #inodes: KeyFilter;

  /** `inodes`: the manifest's filter, which also covers these directories. */
  constructor(tables: Tables, inodes: KeyFilter) {
    this.#tables = tables;
    this.#inodes = inodes;
  }

  /** A directory's attributes, or one of its entries. */
  record(key: Uint8Array): StoredRecord | null {
    return this.#inodes.mayHave(inodeOfKey(key)) ? this.#tables.get("SELECT version, link, value FROM above WHERE key = ?", key) : null;
  }

  has(ino: number): boolean {
    return this.record(inodeKey(ino)) !== null;
  }

  counters(ino: number): Counters | null {
    return this.#tables.get("SELECT links, entries, mtimeSec, mtimeNsec, bumps FROM above_folder WHERE ino = ?", ino);
  }

  put(key: Uint8Array, { version, link, value }: StoredRecord): void {
    this.#inodes.add(inodeOfKey(key));
    this.#tables.run("INSERT OR REPLACE INTO above VALUES (?, ?, ?, ?)", key, version, link, value);
  }

  putCounters(ino: number, { links, entries, mtimeSec, mtimeNsec, bumps }: Counters): void {
    this.#tables.run("INSERT OR REPLACE INTO above_folder VALUES (?, ?, ?, ?, ?, ?)", ino, links, entries, mtimeSec, mtimeNsec, bumps);
  }

  /** Deletes some rows. Returns false once there are none. */
  deleteSome(): boolean {
    const records = this.#tables.run("DELETE FROM above WHERE key IN (SELECT key FROM above LIMIT ?)", SCAN_ROWS);
    return records + this.#tables.run("DELETE FROM above_folder WHERE ino IN (SELECT ino FROM above_folder LIMIT ?)", SCAN_ROWS) > 0;
  }

  /** Fills the filter of a manifest that has none stored. */
  fillFilter(): void {
    for (const { key } of this.#tables.all<{ key: Uint8Array }>("SELECT key FROM above")) this.#inodes.add(inodeOfKey(key));
  }
}
