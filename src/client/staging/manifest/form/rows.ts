/** The rows of one table of a manifest, in either form. All methods throw ManifestError, also for a corrupt row. */
import type { SQLQueryBindings } from "bun:sqlite";
import type { Tables } from "../tables.ts";
import type { ManifestForm, RowCodec, RowLayout, StoredRow } from "./form.ts";

export class Rows<Row> {
  readonly #tables: Tables;
  readonly #table: string;
  readonly #key: keyof Row & string;
  readonly #codec: RowCodec<Row>;
  readonly #find: string;
  readonly #insert: string;

  constructor(tables: Tables, form: ManifestForm, layout: NoInfer<RowLayout<Row>>) {
    this.#tables = tables;
    this.#table = layout.table;
    [this.#key] = layout.keys;
    this.#codec = form.codec(layout);
    const { columns } = this.#codec;
    this.#find = `SELECT * FROM ${layout.table} WHERE ${this.#key} = ?`;
    this.#insert = `INSERT OR REPLACE INTO ${layout.table} (${columns.join()}) VALUES (${columns.map(() => "?").join()})`;
  }

  /** Finds a row by its first key. Returns null if there is none. */
  find(key: number | string | Uint8Array): Row | null {
    const stored = this.#tables.get<StoredRow>(this.#find, key);
    if (stored === null) return null;
    // A corrupt index can lead to another valid row.
    stored[this.#key] = key;
    return this.#verified(stored);
  }

  /** Here and in all(), `sql` must select every column. */
  get(sql: string, ...values: SQLQueryBindings[]): Row | null {
    const stored = this.#tables.get<StoredRow>(sql, ...values);
    return stored && this.#verified(stored);
  }

  all(sql: string, ...values: SQLQueryBindings[]): Row[] {
    return this.#tables.all<StoredRow>(sql, ...values).map((stored) => this.#verified(stored));
  }

  /** The verified row, or null if it is missing or corrupt. This is for a caller that can do without a corrupt row. */
  ifIntact(stored: StoredRow | null): Row | null {
    return stored && this.#codec.verify(stored);
  }

  #verified(stored: StoredRow): Row {
    const row = this.#codec.verify(stored);
    if (row === null) throw this.#tables.fault(`a row of the table ${this.#table} is corrupt`);
    return row;
  }

  put(row: Row): void {
    this.#tables.run(this.#insert, ...this.#codec.protect(row));
  }
}
