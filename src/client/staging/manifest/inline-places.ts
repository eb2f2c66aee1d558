/**
 * The table of an encrypted manifest that locates each small file in the inline file, so that a read need not decrypt the inode's row.
 * It needs no MAC, because the content's tag covers the inode and its version. A file without a row is read through its inode's row.
 */
import { RECORD_MAX_BYTES } from "#common/protocol/limits.ts";
import type { DecodedRow } from "./decoded-records.ts";
import type { Tables } from "./tables.ts";

export class InlinePlaces {
  readonly #tables: Tables;

  constructor(tables: Tables) {
    this.#tables = tables;
  }

  find(ino: number): DecodedRow | null {
    // The tag must fit the inode that was asked for, wherever a corrupt index leads.
    const place = this.#tables.get<DecodedRow>("SELECT ?1 AS ino, version, bytes, inlineAt FROM inline WHERE inline.ino = ?1", ino);
    return typeof place?.version === "number" && typeof place.bytes === "number" && place.bytes <= RECORD_MAX_BYTES ? place : null;
  }

  put({ ino, version, bytes, inlineAt }: DecodedRow): void {
    if (inlineAt != null) this.#tables.run("INSERT OR REPLACE INTO inline VALUES (?, ?, ?, ?)", ino, version, bytes, inlineAt);
  }

  delete(ino: number): void {
    this.#tables.run("DELETE FROM inline WHERE ino = ?", ino);
  }
}
