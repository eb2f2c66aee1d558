/** A table of a manifest with the counters of directories. */
import type { Counters } from "#common/protocol/messages.ts";
import type { ManifestForm } from "./form/form.ts";
import { Rows } from "./form/rows.ts";
import type { Tables } from "./tables.ts";

const NO_COUNTERS: Counters = { links: 0, entries: 0, mtimeSec: 0, mtimeNsec: 0, bumps: 0 };

export class DirectoryCounters {
  readonly #tables: Tables;
  readonly #rows: Rows<Counters & { ino: number }>;
  /** Earlier releases, which have only the other form, store no row for an ancestor without counters. */
  readonly #isRowRequired: boolean;

  constructor(tables: Tables, form: ManifestForm, table: "folder" | "above_folder") {
    this.#tables = tables;
    this.#isRowRequired = form.isChained;
    this.#rows = new Rows(tables, form, {
      table,
      keys: ["ino"],
      values: { links: "number", entries: "number", mtimeSec: "number", mtimeNsec: "number", bumps: "number" },
    });
  }

  /** The counters of a directory, which must be in the manifest. @throws ManifestError */
  of(ino: number): Counters {
    const row = this.#rows.find(ino);
    if (row === null && this.#isRowRequired) throw this.#tables.fault(`the counters of directory ${ino} are missing`);
    const { links, entries, mtimeSec, mtimeNsec, bumps } = row ?? NO_COUNTERS;
    return { links, entries, mtimeSec, mtimeNsec, bumps };
  }

  put(ino: number, counters: Counters | null): void {
    this.#rows.put({ ino, ...(counters ?? NO_COUNTERS) });
  }
}
