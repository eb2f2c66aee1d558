/** The manifest of an unencrypted pool: a column for each value, and checksums. */
import type { Tables } from "../tables.ts";
import type { DecodedEntry, EntryTable, ManifestForm, RowCodec, RowLayout, StoredRow } from "./form.ts";
import { Rows } from "./rows.ts";

const COUNTERS = `(ino INTEGER PRIMARY KEY, links INTEGER NOT NULL, entries INTEGER NOT NULL, mtimeSec INTEGER NOT NULL,
  mtimeNsec INTEGER NOT NULL, bumps INTEGER NOT NULL)`;

/** A complete manifest never writes the pages of `entry` and `attributes`, so only the journal of an unfinished one has their plaintext. */
export const PLAIN_SCHEMA = `
CREATE TABLE meta (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE record (key BLOB NOT NULL UNIQUE, version INTEGER NOT NULL, link INTEGER NOT NULL, crc INTEGER NOT NULL, value BLOB NOT NULL);
CREATE TABLE folder ${COUNTERS};
CREATE TABLE inode (ino INTEGER PRIMARY KEY, version INTEGER NOT NULL, bytes INTEGER NOT NULL, kind INTEGER NOT NULL,
  state INTEGER NOT NULL, imageVersion INTEGER NOT NULL, generation REAL NOT NULL, mark INTEGER NOT NULL,
  inlineAt INTEGER, inlineCrc INTEGER);
CREATE TABLE entry (dir INTEGER NOT NULL, cookie INTEGER NOT NULL, name TEXT NOT NULL, number INTEGER NOT NULL, type INTEGER NOT NULL,
  version INTEGER NOT NULL, tag INTEGER NOT NULL, crc INTEGER NOT NULL, PRIMARY KEY (dir, cookie, name)) WITHOUT ROWID;
CREATE TABLE attributes (ino INTEGER PRIMARY KEY, crc INTEGER NOT NULL, value BLOB NOT NULL);
CREATE TABLE above (key BLOB PRIMARY KEY, version INTEGER NOT NULL, link INTEGER NOT NULL, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE above_folder ${COUNTERS};
CREATE TABLE queue (kind TEXT NOT NULL, ino INTEGER NOT NULL, hash BLOB NOT NULL, item TEXT NOT NULL, PRIMARY KEY (kind, ino, hash))
  WITHOUT ROWID;
CREATE TABLE whole (ino INTEGER PRIMARY KEY, inodeVersion INTEGER NOT NULL, size INTEGER NOT NULL, tag INTEGER NOT NULL, id BLOB NOT NULL,
  crc INTEGER NOT NULL);`;

export const PLAIN_FORM: ManifestForm = {
  version: "5",
  isChained: false,
  hasAttributesInRow: false,
  contentOverheadBytes: 0,
  codec,
  entryTable,
  protectContent: ({ ino, version }, plaintext) => ({ stored: plaintext, crc: boundChecksum(plaintext, ino, version) }),
  contentBuffer: (bytes) => new Uint8Array(bytes),
  verifyContent: ({ ino, version }, stored, crc) => (boundChecksum(stored, ino, version) === crc ? stored : null),
  close: () => undefined,
};

function codec<Row>({ keys, values, encryptedOnly = [], checksum }: RowLayout<Row>): RowCodec<Row> {
  const columns = [...keys, ...Object.keys(values)].filter((column) => !encryptedOnly.includes(column));
  return {
    columns: checksum === undefined ? columns : [...columns, "crc"],
    protect(row) {
      const cells = columns.map((column) => (row as StoredRow)[column] ?? null);
      if (checksum !== undefined) cells.push(checksum(row));
      return cells;
    },
    verify: (stored) => (checksum === undefined || checksum(stored as Row) === stored.crc ? (stored as Row) : null),
  };
}

function entryTable(tables: Tables): EntryTable {
  const rows = new Rows<DecodedEntry & { dir: number }>(tables, PLAIN_FORM, {
    table: "entry",
    keys: ["dir", "cookie", "name"],
    values: { number: "number", type: "number", version: "number", tag: "number" },
    checksum: ({ name, number, version, dir, cookie, type, tag }) =>
      typeof name === "string" ? boundChecksum(name, number, version, dir, cookie, type, tag) : Number.NaN,
  });
  // The checksum must fit the directory that was asked for.
  const select = "SELECT ?1 AS dir, cookie, name, number, type, version, tag, crc FROM entry WHERE entry.dir = ?1";
  const [find, list] = [`${select} AND cookie = ?2 AND name = ?3`, `${select} AND cookie > ?2 ORDER BY cookie LIMIT ?3`];
  return {
    find: (dir, name, cookie) => rows.get(find, dir, cookie, name),
    list: (dir, after, limit) => rows.all(list, dir, after, limit),
    writer: (dir) => ({ put: (entry) => rows.put({ dir, ...entry }), end: () => undefined }),
  };
}

const numbers = new Float64Array(6);

/** A checksum that also covers the numbers by which the value is found. */
export function boundChecksum(value: Uint8Array | string, ino: number, version: number, dir = 0, cookie = 0, type = 0, tag = 0): number {
  numbers[0] = ino;
  numbers[1] = version;
  numbers[2] = dir;
  numbers[3] = cookie;
  numbers[4] = type;
  numbers[5] = tag;
  return Bun.hash.crc32(value, Bun.hash.crc32(numbers));
}
