/**
 * The records that an epoch needs for each file, as plaintext: its directory entry, its attributes, and the content of a small file. Staging
 * decrypts them anyway, to verify them. Each has a checksum that also covers the numbers that it is found by, because SQLite has none.
 */
import { FILE_ID_BYTES } from "#client/crypto/file-id.ts";
import { WHOLE_FILE_AT } from "#client/fs/records/composition.ts";
import { decodeInode, encodeInode, type InodeAttributes } from "#client/fs/records/inode-record.ts";
import type { ListedEntry } from "#client/fs/shard/staged-tree.ts";
import { messageOf } from "#common/message-of.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { InlineFile } from "./inline-file.ts";
import { SCAN_ROWS, type Tables } from "./tables.ts";

/** Plaintext has tables of its own, whose pages a complete manifest never writes: only the journal of an unfinished one is zeroized. */
export const DECODED_SCHEMA = `
CREATE TABLE entry (dir INTEGER NOT NULL, cookie INTEGER NOT NULL, name TEXT NOT NULL, number INTEGER NOT NULL, type INTEGER NOT NULL,
  version INTEGER NOT NULL, tag INTEGER NOT NULL, crc INTEGER NOT NULL, PRIMARY KEY (dir, cookie, name)) WITHOUT ROWID;
CREATE TABLE attributes (ino INTEGER PRIMARY KEY, crc INTEGER NOT NULL, value BLOB NOT NULL);`;

export interface DecodedEntry extends ListedEntry {
  readonly version: number;
  /** The fileIdTag of its inode. */
  readonly tag: number;
}

/** Where the inline file has a file's region record. Absent or null: it is not there. */
export interface InlinePlace {
  inlineAt?: number | null;
  inlineCrc?: number | null;
}

/** The required part of InodeRow. */
interface Row extends InlinePlace {
  readonly ino: number;
  readonly version: number;
  readonly bytes: number;
}

type EntryRow = DecodedEntry & { readonly crc: number };

const SELECT_ENTRIES = "SELECT cookie, name, number, type, version, tag, crc FROM entry WHERE dir = ?";
const FIND_ENTRY = `${SELECT_ENTRIES} AND cookie = ? AND name = ?`;
const LIST_ENTRIES = `${SELECT_ENTRIES} AND cookie > ? ORDER BY cookie LIMIT ?`;

export class DecodedRecords {
  readonly #tables: Tables;
  readonly #inlinePath: string;
  readonly #fault: (message: string) => Error;
  #inline: InlineFile | null = null;

  /** The methods that read throw the result of `fault`. */
  constructor(tables: Tables, inlinePath: string, fault: (message: string) => Error) {
    this.#tables = tables;
    this.#inlinePath = inlinePath;
    this.#fault = fault;
  }

  entry(dir: number, name: string, cookie: number): DecodedEntry | null {
    const row = this.#tables.get<EntryRow>(FIND_ENTRY, dir, cookie, name);
    if (row !== null) this.#checkEntry(dir, row);
    return row;
  }

  entries(dir: number, after: number, limit: number): DecodedEntry[] {
    const rows = this.#tables.all<EntryRow>(LIST_ENTRIES, dir, after, limit);
    for (const row of rows) this.#checkEntry(dir, row);
    return rows;
  }

  #checkEntry(dir: number, row: EntryRow): void {
    if (typeof row.name !== "string" || entrySum(dir, row) !== row.crc) throw this.#fault("a directory entry fails its checksum");
  }

  /** Of any inode but a directory. */
  attributes({ ino, version }: Row): InodeAttributes {
    const row = this.#tables.get<{ crc: number; value: unknown }>("SELECT crc, value FROM attributes WHERE ino = ?", ino);
    if (!(row?.value instanceof Uint8Array) || checksum(row.value, ino, version) !== row.crc)
      throw this.#fault(`the attributes of inode ${ino} fail their checksum`);
    return decodeInode(row.value.slice(FILE_ID_BYTES), byteText(row.value, 0, FILE_ID_BYTES));
  }

  inlineRegion({ ino, version, bytes, inlineAt, inlineCrc }: Row): Uint8Array | null {
    if (inlineAt == null) return null;
    let plaintext: Uint8Array;
    try {
      this.#inline ??= new InlineFile(this.#inlinePath, false);
      plaintext = this.#inline.read(inlineAt, WHOLE_FILE_AT + bytes);
    } catch (error) {
      throw this.#fault(messageOf(error));
    }
    if (checksum(plaintext, ino, version) !== inlineCrc) throw this.#fault(`the content of inode ${ino} fails its checksum`);
    return plaintext;
  }

  // ---- writing ----

  putEntry(dir: number, entry: DecodedEntry): void {
    const { cookie, name, number, type, version, tag } = entry;
    const sql = "INSERT OR REPLACE INTO entry VALUES (?, ?, ?, ?, ?, ?, ?, ?)";
    this.#tables.run(sql, dir, cookie, name, number, type, version, tag, entrySum(dir, entry));
  }

  /** Deletes some entries of a directory. Returns false once it has none. */
  deleteSomeEntries(dir: number): boolean {
    const sql = "DELETE FROM entry WHERE dir = ?1 AND cookie IN (SELECT cookie FROM entry WHERE dir = ?1 LIMIT ?2)";
    return this.#tables.run(sql, dir, SCAN_ROWS) > 0;
  }

  putAttributes(ino: number, version: number, attributes: InodeAttributes): void {
    const value = Buffer.concat([Buffer.from(attributes.fileId, "latin1"), encodeInode(attributes)]);
    this.#tables.run("INSERT OR REPLACE INTO attributes VALUES (?, ?, ?)", ino, checksum(value, ino, version), value);
  }

  /** @throws the system's errors */
  putInlineRegion(ino: number, version: number, plaintext: Uint8Array): Required<InlinePlace> {
    return { inlineAt: this.#writable.append(plaintext), inlineCrc: checksum(plaintext, ino, version) };
  }

  /** Deletes an inode's attributes, and zeroes its content. @throws the system's errors */
  delete({ ino, bytes, inlineAt }: Row): void {
    this.#tables.run("DELETE FROM attributes WHERE ino = ?", ino);
    if (inlineAt != null) this.#writable.write(new Uint8Array(WHOLE_FILE_AT + bytes), inlineAt);
  }

  get #writable(): InlineFile {
    this.#inline ??= new InlineFile(this.#inlinePath, true);
    return this.#inline;
  }

  close(): void {
    this.#inline?.close();
    this.#inline = null;
  }
}

const numbers = new Float64Array(6);

function checksum(value: Uint8Array | string, ino: number, version: number, dir = 0, cookie = 0, type = 0, tag = 0): number {
  numbers[0] = ino;
  numbers[1] = version;
  numbers[2] = dir;
  numbers[3] = cookie;
  numbers[4] = type;
  numbers[5] = tag;
  return Bun.hash.crc32(value, Bun.hash.crc32(numbers));
}

function entrySum(dir: number, { name, number, version, cookie, type, tag }: DecodedEntry): number {
  return checksum(name, number, version, dir, cookie, type, tag);
}
