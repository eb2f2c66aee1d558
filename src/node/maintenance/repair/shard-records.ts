/**
 * Salvages the table `records` or `history`. Each key is stored twice, in its row and in an index, and the row's checksum covers it.
 * So the index tells which of a bad page's rows are current, and names the rows that are gone.
 */
import type { Database, Statement } from "bun:sqlite";
import { orFallback } from "#common/discard.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { inodeKey, inodeOfKey, isAttrKey, isFileRecordKey } from "#common/protocol/model/record-keys.ts";
import { RETAINED_COUNTERS_MIN_BYTES } from "#node/metadata/history/history.ts";
import { recordCrc } from "#node/metadata/tables/database.ts";
import type { Losses } from "./losses.ts";
import type { Row, Tree } from "./trees.ts";

/** The identity of a record. */
interface Place {
  /** A number for a directory's counters in the history. */
  readonly key: Uint8Array | number;
  /** It is 0 for a live record. */
  readonly died: number;
}

/** What is known of a record that may be lost. */
interface Remains extends Place {
  readonly version: number | null;
  readonly link: number;
  readonly chunks: Uint8Array | null;
}

interface Stored extends Remains {
  readonly version: number;
  readonly crc: number;
  readonly value: Uint8Array;
}

const NO_VALUE = new Uint8Array();
/** Counters cannot fail a checksum, so lost ones read as those of an unchanged directory. */
const NO_COUNTERS = Buffer.from("null".padEnd(RETAINED_COUNTERS_MIN_BYTES));

/** The entries of the index that no trusted row matches. There are as many as the fault has touched. */
const UNMATCHED = `
CREATE TEMP TABLE IF NOT EXISTS unmatched(key, died, row, version, link, chunks, PRIMARY KEY(key, died));
CREATE INDEX IF NOT EXISTS unmatched_rows ON unmatched(row);
DELETE FROM unmatched;
`;

function passesChecksum({ key, version, link, crc, value }: Stored): boolean {
  if (typeof key !== "number") return recordCrc(key, version, link, value) === crc;
  return orFallback(false, () => typeof JSON.parse(new TextDecoder().decode(value)) === "object");
}

function inodeOf({ key }: Place): number {
  return typeof key === "number" ? key : inodeOfKey(key);
}

/** Every method throws the errors of SQLite and of the system. */
export class RecordSalvage {
  /** The newest delta that has left a trace in the table. */
  newestSeq = 0;
  readonly #db: Database;
  readonly #table: "records" | "history";
  readonly #losses: Losses;
  /** The inodes whose attributes are lost. */
  readonly #lostInodes = new Set<number>();
  readonly #find: Statement<{ row: number; version: number }, [Place["key"], number]>;
  readonly #insert: Statement;
  readonly #lastDeath: Statement<{ died: number | null }, [Place["key"]]> | null;

  /** `db` is the new database. */
  constructor(db: Database, table: "records" | "history", hasHistory: boolean, losses: Losses) {
    this.#db = db;
    this.#table = table;
    this.#losses = losses;
    const isLive = table === "records";
    this.#find = db.prepare(`SELECT rowid AS row, version FROM ${table} WHERE key = ? AND ${isLive ? 0 : "died"} = ?`);
    this.#insert = db.prepare(`INSERT OR IGNORE INTO ${table}(rowid, key, version, link, crc, chunks, value${isLive ? "" : ", died"})
      SELECT ?1, ?2, ?3, ?4, ?5, ?6, ?7${isLive ? " WHERE ?8 = 0" : ", ?8"}`);
    this.#lastDeath = hasHistory ? db.prepare("SELECT max(died) AS died FROM history WHERE key = ?") : null;
  }

  #parse({ values }: Row): Stored {
    const [key, died, version, link, crc, chunks, value] = this.#table === "records" ? values.toSpliced(1, 0, 0) : values;
    return { key, died, version, link, crc, chunks, value } as Stored;
  }

  #store(rowid: number | null, { key, died, version, link, crc, chunks, value }: Stored): boolean {
    return this.#insert.run(rowid, key, version, link, crc, chunks, value, died).changes > 0;
  }

  /** Fills the new table. Salvage the history first. */
  salvage(rows: Tree, index: Tree): void {
    const doubtfulPages = new Set<number>();
    for (const row of rows.rows()) {
      const record = this.#parse(row);
      const isTrusted = !row.isSuspect && passesChecksum(record) && this.#find.get(record.key, record.died) === null;
      if (isTrusted && this.#store(row.rowid, record)) this.newestSeq = Math.max(this.newestSeq, record.version, record.died);
      else doubtfulPages.add(row.page);
    }
    this.#collectUnmatched(index, rows.isWhole);
    for (const row of rows.rows(doubtfulPages)) this.#judge(row, index.isWhole);
    using unmatched = this.#db.prepare<Remains, []>("SELECT key, died, version, link, chunks FROM unmatched");
    for (const remains of unmatched.iterate()) this.markLost(remains);
  }

  #collectUnmatched(index: Tree, isTableWhole: boolean): void {
    this.#db.run(UNMATCHED);
    using add = this.#db.prepare(`INSERT OR IGNORE INTO unmatched SELECT ?1, ?2, ?3, ?4, 0, NULL
      WHERE NOT EXISTS (SELECT 1 FROM ${this.#table} WHERE rowid = ?3)`);
    for (const { values, isSuspect } of index.rows()) {
      const [key, died, version, rowid] = (this.#table === "records" ? values.toSpliced(1, 0, 0, null) : values) as [
        Place["key"],
        number,
        number | null,
        number,
      ];
      if (!(isSuspect && isTableWhole) && this.#find.get(key, died) === null) add.run(key, died, rowid, version);
    }
  }

  /** Decides on a row that is suspect or fails its checksum. */
  #judge(row: Row, isIndexWhole: boolean): void {
    const db = this.#db;
    const found = this.#parse(row);
    const indexed = db.query<Place, [number]>("SELECT key, died FROM unmatched WHERE row = ?").all(row.rowid);
    const record = [...indexed.map((place) => ({ ...found, ...place })), found].find(passesChecksum);
    // An intact index lacks only the keys that were deleted, or that never existed.
    const mayBeUnlisted = !(row.isSuspect && isIndexWhole);
    if (record === undefined) {
      const isPlausible = !row.isSuspect || typeof found.key === "number" || isFileRecordKey(found.key);
      const place = indexed[0] ?? (mayBeUnlisted && isPlausible ? found : null);
      if (place === null) return;
      db.query(`INSERT INTO unmatched VALUES(?, ?, ?, ?, ?, ?) ON CONFLICT DO UPDATE
        SET version = ifnull(version, excluded.version), link = excluded.link, chunks = excluded.chunks`) //
        .run(place.key, place.died, row.rowid, row.isSuspect ? null : found.version, found.link, found.chunks);
      return;
    }
    if (!mayBeUnlisted && db.query("SELECT 1 FROM unmatched WHERE key = ? AND died = ?").get(record.key, record.died) === null) return;
    // The history proves that this version was replaced.
    if (this.#table === "records" && (this.#lastDeath?.get(record.key)?.died ?? 0) > record.version) return;
    const other = this.#find.get(record.key, record.died);
    if (other !== null && other.version >= record.version) return;
    if (other !== null) db.run(`DELETE FROM ${this.#table} WHERE rowid = ?`, [other.row]);
    this.#store(null, record);
    if (typeof record.key !== "number") this.newestSeq = Math.max(this.newestSeq, record.version);
    if (row.isSuspect) this.#losses[this.#table === "records" ? "outdated" : "outdatedInSnapshots"].add(inodeOf(record));
  }

  /** Stores a record that fails its checksum, unless the place is taken. */
  markLost(remains: Place & Partial<Remains>): void {
    const { key, died, link = 0, chunks = null } = remains;
    if (this.#find.get(key, died) !== null) return;
    // Every snapshot that may have seen the record must see its loss.
    const version = remains.version ?? (died === 0 ? this.#lastDeath?.get(key)?.died : null) ?? 1;
    const content =
      typeof key === "number" ? { crc: 0, value: NO_COUNTERS } : { crc: ~recordCrc(key, version, link, NO_VALUE) >>> 0, value: NO_VALUE };
    this.#store(null, { key, died, version, link, chunks, ...content });
    this.#losses[this.#table === "records" ? "lost" : "lostInSnapshots"].add(inodeOf(remains));
    if (typeof key !== "number" && isAttrKey(key)) this.#lostInodes.add(inodeOfKey(key));
  }

  /**
   * Deletes the lost attributes that no name leads to, because nobody could ever remove them. The inode's other records are then
   * leftovers, which `fsck --repair` deletes.
   */
  forgetUnreachable(): void {
    const nameless = this.#lostInodes;
    nameless.delete(ROOT_INO);
    if (nameless.size === 0) return;
    using links = this.#db.prepare<{ link: number }, []>("SELECT link FROM records WHERE link != 0");
    for (const { link } of links.iterate()) nameless.delete(link);
    using remove = this.#db.prepare("DELETE FROM records WHERE key = ?");
    for (const inode of nameless) remove.run(inodeKey(inode));
  }
}
