/**
 * The table of a manifest with the dataset's records as the node has them, except that a record in the inline file has an empty value.
 *
 * A group is the records of one inode, or the entries of one directory. Read only within a group that the manifest has. A lost row would
 * read as a hole or as ENOENT, so a chained form proves each absence by the row that follows. All methods throw ManifestError.
 */
import type { ListEntry, StoredRecord } from "#common/protocol/messages.ts";
import { dentryKey, dentryPrefix, inodePrefix, NAME_HASH_BYTES, prefixEnd } from "#common/protocol/model/record-keys.ts";
import type { GroupWriter, ManifestForm } from "./form/form.ts";
import { Rows } from "./form/rows.ts";
import { SCAN_ROWS, type Tables } from "./tables.ts";

/** Rows per query of a range. */
const RANGE_STEP = 128;
const GROUP_BYTES = inodePrefix(0).length;
const NOTHING = new Uint8Array();
/** SQLite compiles a statement with a bare LIMIT parameter again for each call. */
const RANGE = "SELECT * FROM record WHERE key >= ? AND key < ? ORDER BY key LIMIT +?";

export interface KeyedRecord {
  key: Uint8Array;
  record: StoredRecord;
}

interface RecordRow extends StoredRecord {
  key: Uint8Array;
  previous: Uint8Array;
}

export class Records {
  readonly #tables: Tables;
  readonly #rows: Rows<RecordRow>;
  readonly #isChained: boolean;

  constructor(tables: Tables, form: ManifestForm) {
    this.#tables = tables;
    this.#isChained = form.isChained;
    this.#rows = new Rows(tables, form, {
      table: "record",
      keys: ["key"],
      values: { version: "number", link: "number", previous: "bytes", value: "bytes" },
      encryptedOnly: ["previous"],
      checksum: ({ value }) => (value instanceof Uint8Array ? Bun.hash.crc32(value) : Number.NaN),
    });
  }

  get(key: Uint8Array): StoredRecord | null {
    const row = this.#rows.find(key);
    if (row === null) this.#requireNone(key, successor(key));
    return row && recordOf(row);
  }

  /** Records with from <= key < to, up to `limit` records or `maxBytes`. */
  range(from: Uint8Array, to: Uint8Array, limit: number, maxBytes: number): { records: KeyedRecord[]; more: boolean } {
    const records: KeyedRecord[] = [];
    let bytes = 0;
    for (let at = from; ;) {
      const step = Math.min(RANGE_STEP, limit + 1 - records.length);
      const rows = this.#rows.all(RANGE, at, to, step);
      for (const row of rows) {
        if (this.#isChained && this.#isEnd(row, at)) return { records, more: false };
        if (records.length === limit || (records.length > 0 && bytes >= maxBytes)) return { records, more: true };
        records.push({ key: row.key, record: recordOf(row) });
        bytes += row.key.length + row.value.length;
        at = successor(row.key);
      }
      if (rows.length === step) continue;
      this.#requireNone(at, to);
      return { records, more: false };
    }
  }

  #requireNone(from: Uint8Array, to: Uint8Array): void {
    if (!this.#isChained) return;
    const next = this.#rows.get("SELECT * FROM record WHERE key >= +? ORDER BY key LIMIT 1", from);
    if (next === null || !(this.#isEnd(next, from) || Buffer.compare(next.key, to) >= 0)) throw this.#tables.fault("a record is missing");
  }

  /** Checks that the row is its group's first from this key on. Returns whether it is the end marker. */
  #isEnd({ key, previous }: RecordRow, from: Uint8Array): boolean {
    const toEnd = Buffer.compare(key, endOf(from));
    if (Buffer.compare(previous, from) >= 0 || Buffer.compare(key, from) < 0 || toEnd > 0) throw this.#tables.fault("a record is missing");
    return toEnd === 0;
  }

  /** Entries of a directory after a hash; without their inodes. */
  list(dir: number, after: Uint8Array, limit: number, maxBytes: number): { entries: ListEntry[]; more: boolean } {
    const prefix = dentryPrefix(dir);
    const from = after.length === 0 ? prefix : successor(dentryKey(dir, after));
    const { records, more } = this.range(from, prefixEnd(prefix) ?? prefix, limit, maxBytes);
    return { entries: records.map(({ key, record }) => ({ hash: key.slice(GROUP_BYTES), dentry: record, inode: null })), more };
  }

  /** All records under a prefix, in order. */
  *all(prefix: Uint8Array): Generator<KeyedRecord> {
    const to = prefixEnd(prefix) ?? prefix;
    for (let from = prefix, more = true; more;) {
      const page = this.range(from, to, RANGE_STEP, Number.POSITIVE_INFINITY);
      yield* page.records;
      from = successor(page.records.at(-1)?.key ?? prefix);
      ({ more } = page);
    }
  }

  /** The group must have no rows yet. */
  writer(group: Uint8Array): GroupWriter<KeyedRecord> {
    let previous: Uint8Array = NOTHING;
    return {
      put: ({ key, record: { version, link, value } }) => {
        this.#rows.put({ key, version, link, previous, value });
        previous = key;
      },
      end: () => {
        if (this.#isChained) this.#rows.put({ key: endOf(group), version: 0, link: 0, previous, value: NOTHING });
      },
    };
  }

  /** Deletes some rows of a group. Returns false once it has none. */
  deleteSome(group: Uint8Array): boolean {
    const sql = "DELETE FROM record WHERE rowid IN (SELECT rowid FROM record WHERE key >= ? AND key < ? LIMIT ?)";
    return this.#tables.run(sql, group, prefixEnd(group) ?? group, SCAN_ROWS) > 0;
  }

  deleteAll(group: Uint8Array): void {
    this.#tables.run("DELETE FROM record WHERE key >= ? AND key < ?", group, prefixEnd(group) ?? group);
  }
}

function recordOf({ version, link, value }: RecordRow): StoredRecord {
  return { version, link, value };
}

function successor(key: Uint8Array): Uint8Array {
  const next = new Uint8Array(key.length + 1);
  next.set(key);
  return next;
}

/** The key of the end marker of this key's group, which follows every name hash. */
function endOf(key: Uint8Array): Uint8Array {
  const end = new Uint8Array(GROUP_BYTES + NAME_HASH_BYTES + 1).fill(0xff);
  for (let i = 0; i < GROUP_BYTES; i++) end[i] = key[i] as number;
  return end;
}
