/**
 * The manifest of a staged dataset, `staging/<dataset_id>.manifest`. It is an SQLite database with the dataset's records, encrypted as on
 * the node (attributes, extents, extended attributes, entries), the directory counters, each inode's staging state, the places of the
 * chunks, and the plaintext that an epoch needs (decoded-records.ts). Nothing of it is held in memory. A new one is built as
 * `<dataset_id>.next`, and replaces the old one when it is complete.
 *
 * It must survive a crash of the process (WAL), but not of the machine, which no pool outlives (synchronous = OFF).
 */
import { type Changes, constants, Database, SQLiteError, type SQLQueryBindings, type Statement } from "bun:sqlite";
import { appendFileSync } from "node:fs";
import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import type { InodeAttributes } from "#client/fs/records/inode-record.ts";
import { messageOf } from "#common/message-of.ts";
import type { Counters, InodeBundle, ListEntry, ResponseOf, StoredRecord } from "#common/protocol/messages.ts";
import {
  dentryKey,
  dentryPrefix,
  inodeKey,
  inodePrefix,
  NAME_HASH_BYTES,
  prefixEnd,
  regionKey,
} from "#common/protocol/model/record-keys.ts";
import type { Canonical } from "../canonical/canonical.ts";
import { ANCESTORS_SCHEMA, Ancestors } from "./ancestors.ts";
import { ChunkPlaces, placeSchema } from "./chunk-places.ts";
import { DECODED_SCHEMA, DecodedRecords, type InlinePlace } from "./decoded-records.ts";
import { FileWarmer } from "./file-warmer.ts";
import { INLINE_SUFFIX } from "./inline-file.ts";
import { KeyFilter } from "./key-filter.ts";
import { SCAN_ROWS, type Tables } from "./tables.ts";
import { QUEUE_SCHEMA, WalkQueue } from "./walk-queue.ts";
import { WHOLE_CHUNKS_SCHEMA, WholeChunks } from "./whole-chunks.ts";

const MANIFEST_VERSION = "5";
/** Of releases 0.2.0 and 0.3.0: it has no decoded records. */
const ENCRYPTED_VERSION = "4";
/** Of release 0.1.0: see legacy-manifest.ts. */
const LEGACY_VERSION = "3";
/** SQLite's page cache for one manifest. The kernel caches the rest. */
const PAGE_CACHE_KIB = 4_096;
/** A shuffled epoch of a large dataset misses that cache for every file, and copies whole pages. */
const PAGE_BYTES = 4_096;
/** Rows per query of a range. */
const RANGE_STEP = 128;

/** Where the data of an inode is. */
export const DataKind = {
  /** It has none: symbolic links, empty files. */
  none: 0,
  /** In its region records. */
  inline: 1,
  /** In an image, a pool file with exactly its bytes. */
  image: 2,
  /** In packs, which hold the chunks of many files. */
  packed: 3,
  directory: 4,
} as const;

export const StageState = {
  /** Its image lacks chunks, so the kernel must not read it. */
  incomplete: 0,
  staged: 1,
  /** This client has changed it since staging, so it is read from the node. */
  left: 2,
} as const;

/** Whether an inode's data is stored outside its records. */
export function hasDataOutside(kind: number): boolean {
  return kind === DataKind.image || kind === DataKind.packed;
}

export interface InodeRow extends InlinePlace {
  ino: number;
  /** The version of the attribute record. */
  version: number;
  /** Its data, without holes. */
  bytes: number;
  kind: number;
  state: number;
  /** `version` when the image was created. Later versions with the same content reuse the image. */
  imageVersion: number;
  /** The content's generation, which a change of attributes alone does not affect. */
  generation: number;
  /** The mark of the last pass that found it. Absent in a legacy manifest. */
  mark?: number;
  /** Only in a legacy manifest: the CRC32 of the image's checksum file. */
  tableSum?: number;
}

interface RecordRow {
  version: number;
  link: number;
  /** The value's checksum. SQLite does not checksum its pages. */
  crc: number;
  value: Uint8Array;
}
type KeyedRow = RecordRow & { key: Uint8Array };

/** A manifest is unreadable or corrupt, and its dataset must no longer be used. */
export class ManifestError extends Error {
  override readonly name = "ManifestError";
  readonly manifest: Manifest;

  constructor(manifest: Manifest, message: string, options?: { cause?: unknown }) {
    super(message, options);
    this.manifest = manifest;
  }
}

/** The other process of a live upgrade locks a manifest for only one statement. This allows for a very slow disk. */
const SHARED_LOCK_TIMEOUT_MS = 5_000;

const SCHEMA = `
CREATE TABLE meta (name TEXT PRIMARY KEY, value TEXT NOT NULL) WITHOUT ROWID;
CREATE TABLE record (key BLOB NOT NULL UNIQUE, version INTEGER NOT NULL, link INTEGER NOT NULL, crc INTEGER NOT NULL, value BLOB NOT NULL);
CREATE TABLE folder (ino INTEGER PRIMARY KEY, links INTEGER NOT NULL, entries INTEGER NOT NULL, mtimeSec INTEGER NOT NULL,
  mtimeNsec INTEGER NOT NULL, bumps INTEGER NOT NULL);
CREATE TABLE inode (ino INTEGER PRIMARY KEY, version INTEGER NOT NULL, bytes INTEGER NOT NULL, kind INTEGER NOT NULL,
  state INTEGER NOT NULL, imageVersion INTEGER NOT NULL, generation REAL NOT NULL, mark INTEGER NOT NULL,
  inlineAt INTEGER, inlineCrc INTEGER);${DECODED_SCHEMA}
${ANCESTORS_SCHEMA}${QUEUE_SCHEMA}${WHOLE_CHUNKS_SCHEMA}${placeSchema("main")}`;

/** Identifies a dataset. */
export interface DatasetName {
  readonly namespace: string;
  /** The path in the mount. With several namespaces it begins with the namespace's name. */
  readonly path: string;
  /** The path from the namespace's root. */
  readonly inNamespace: string;
}

export interface Totals {
  files: number;
  bytes: number;
}

/** SQLite's text is UTF-8, so a path that is not (path-text.ts) is stored as a JSON string. Every other path starts with a slash. */
function storedPath(path: string): string {
  return path.isWellFormed() ? path : JSON.stringify(path);
}

function loadedPath(stored: string): string {
  return stored.startsWith('"') ? String(JSON.parse(stored)) : stored;
}

export class Manifest {
  readonly file: string;
  readonly name: DatasetName;
  readonly isLegacy: boolean;
  /** null: an earlier release has created the manifest. */
  readonly decoded: DecodedRecords | null = null;
  /** null: a release before 0.5.0 has. */
  readonly wholeChunks: WholeChunks | null = null;
  /** ISO 8601; null until staging is complete. */
  stagedAt: string | null = null;
  totals: Totals;
  /** False: some of its data is corrupt or missing, and comes from the node. */
  isIntact: boolean;
  /** This process has verified the images of the inodes up to this number, so they may be used for passthrough. */
  verifiedIno = 0;
  /** Of the current pass over an unfinished manifest. Rows that keep an older mark are left over from an interrupted run. */
  mark = 0;
  /** Covers the inodes and the ancestors of a complete manifest. */
  readonly inodeFilter = new KeyFilter();
  /** Only in a legacy manifest: the chunks that are pinned in their own files, by key. */
  readonly pinned = new Map<string, ChunkRef>();
  readonly #tables: Tables = {
    get: <Row>(sql: string, ...values: SQLQueryBindings[]) => this.#guarded(sql, "get", values) as Row | null,
    all: <Row>(sql: string, ...values: SQLQueryBindings[]) => this.#guarded(sql, "all", values) as Row[],
    run: (sql, ...values) => (this.#guarded(sql, "run", values) as Changes).changes,
  };
  readonly places = new ChunkPlaces(this.#tables);
  readonly ancestors = new Ancestors(this.#tables, this.inodeFilter);
  readonly queue = new WalkQueue(this.#tables);
  readonly #db: Database;
  /** All prepared statements. A connection with unfinalized statements stays open, and keeps its lock. */
  readonly #statements = new Map<string, Statement<unknown, SQLQueryBindings[]>>();
  readonly #warmer: FileWarmer;
  readonly #closing = new AbortController();
  readonly #keepsJournal: boolean;
  #isClaimed = false;
  #isReading = false;

  /**
   * Opens a manifest. With `create`, creates it if it is missing.
   * @param use "shared": another process has called share() on it. "next": a run fills it, or has; its journal then has plaintext, and stays
   *   after close() until it is zeroized
   * @throws Error: no manifest, or one of another version
   */
  constructor(file: string, use: "own" | "shared" | "next", create?: DatasetName) {
    const isShared = use === "shared";
    this.#keepsJournal = use === "next";
    this.file = file;
    // SQLite would let everyone read the file and its journal.
    if (create !== undefined) appendFileSync(file, "", { mode: 0o600 });
    const db = new Database(file, { readwrite: true });
    this.#db = db;
    this.#warmer = new FileWarmer(file);
    try {
      if (this.#keepsJournal) db.fileControl(constants.SQLITE_FCNTL_PERSIST_WAL, 1);
      db.run(`PRAGMA page_size = ${PAGE_BYTES}`);
      // Before anything reads the file. Otherwise SQLite opens its WAL in shared mode, and locks it for every query.
      db.run(isShared ? `PRAGMA busy_timeout = ${SHARED_LOCK_TIMEOUT_MS}` : "PRAGMA locking_mode = EXCLUSIVE");
      // Before the journal mode is set, which would otherwise sync the disk on the thread that serves FUSE.
      db.run("PRAGMA synchronous = OFF");
      if (isShared) this.share();
      else this.claim();
      // Deleted content is zeroed at once.
      db.run("PRAGMA secure_delete = ON");
      db.run("PRAGMA temp_store = MEMORY");
      db.run(`PRAGMA cache_size = -${PAGE_CACHE_KIB}`);
      if (create !== undefined && this.#tables.get("SELECT 1 FROM sqlite_schema") === null) this.#create(create);
      const version = this.#meta("version");
      this.isLegacy = version === LEGACY_VERSION;
      if (this.isLegacy) db.run(placeSchema("temp"));
      else if (version === MANIFEST_VERSION)
        this.decoded = new DecodedRecords(this.#tables, file + INLINE_SUFFIX, (what) => new ManifestError(this, `${file}: ${what}`));
      else if (version !== ENCRYPTED_VERSION) throw new Error(`${file}: not a manifest of version ${MANIFEST_VERSION}`);
      if (this.#tables.get("SELECT 1 FROM sqlite_schema WHERE name = 'whole'") !== null) this.wholeChunks = new WholeChunks(this.#tables);
      this.name = {
        namespace: this.#meta("namespace") ?? "",
        path: loadedPath(this.#meta("path") ?? ""),
        inNamespace: loadedPath(this.#meta("inNamespace") ?? ""),
      };
      this.stagedAt = this.#meta("stagedAt");
      this.totals = { files: Number(this.#meta("files") ?? 0), bytes: Number(this.#meta("bytes") ?? 0) };
      this.isIntact = this.#meta("corrupt") === null;
      if (this.isComplete && !this.isLegacy) {
        this.inodeFilter.load(this.#meta("inodeFilter") ?? "");
        this.places.filter.load(this.#meta("chunkFilter") ?? "");
      }
    } catch (error) {
      this.close();
      throw error;
    }
  }

  #create({ namespace, path, inNamespace }: DatasetName): void {
    this.transaction(() => {
      this.#db.run(SCHEMA);
      this.#setMeta("namespace", namespace);
      this.#setMeta("path", storedPath(path));
      this.#setMeta("inNamespace", storedPath(inNamespace));
      this.#setMeta("version", MANIFEST_VERSION);
    });
  }

  /** Locks the file for this process alone, which needs no shared memory file. */
  claim(): void {
    this.#endReading();
    this.#db.run("PRAGMA locking_mode = EXCLUSIVE");
    this.#db.run("PRAGMA journal_mode = WAL");
    this.#isClaimed = true;
  }

  /** Until claim(), a second process can have the manifest open: each statement locks it briefly. */
  share(): void {
    this.#endReading();
    this.#isClaimed = false;
    this.#db.run(`PRAGMA busy_timeout = ${SHARED_LOCK_TIMEOUT_MS}`);
    this.#db.run("PRAGMA journal_mode = MEMORY");
    this.#db.run("PRAGMA locking_mode = NORMAL");
    // SQLite gives up its exclusive lock at the next access.
    this.#db.run("SELECT 1 FROM meta LIMIT 1");
  }

  /** @throws ManifestError if the statement fails, unless an unfinished manifest has filled the disk */
  #guarded(sql: string, method: "get" | "all" | "run", values: SQLQueryBindings[]): unknown {
    try {
      let statement = this.#statements.get(sql);
      if (statement === undefined) {
        statement = this.#db.prepare<unknown, SQLQueryBindings[]>(sql);
        this.#statements.set(sql, statement);
      }
      if (method === "run") this.#endReading();
      else if (this.#isClaimed && !this.#isReading && this.isComplete) this.#beginReading();
      if (method !== "get") return method === "all" ? statement.all(...values) : statement.run(...values);
      const startedMs = performance.now();
      const row = statement.get(...values);
      if (this.isComplete) this.#warmer.onRead(performance.now() - startedMs);
      return row;
    } catch (error) {
      if (!this.isComplete && error instanceof SQLiteError && error.code === "SQLITE_FULL") throw error;
      throw new ManifestError(this, `${this.file}: ${messageOf(error)}`, { cause: error });
    }
  }

  /** Queries share one transaction until the next write. One for each would add half to their time. */
  #beginReading(): void {
    if (this.#db.inTransaction) return;
    this.#db.run("BEGIN");
    this.#isReading = true;
  }

  #endReading(): void {
    if (this.#isReading && this.#db.inTransaction) this.#db.run("ROLLBACK");
    this.#isReading = false;
  }

  get isComplete(): boolean {
    return this.stagedAt !== null;
  }

  /** Aborted by close(). */
  get closed(): AbortSignal {
    return this.#closing.signal;
  }

  #meta(name: string): string | null {
    return this.#tables.get<{ value: string }>("SELECT value FROM meta WHERE name = ?", name)?.value ?? null;
  }

  #setMeta(name: string, value: string): void {
    this.#tables.run("INSERT OR REPLACE INTO meta VALUES (?, ?)", name, value);
  }

  transaction<T>(work: () => T): T {
    this.#tables.run("BEGIN IMMEDIATE");
    try {
      const result = work();
      this.#tables.run("COMMIT");
      return result;
    } catch (error) {
      if (this.#db.inTransaction) this.#db.run("ROLLBACK");
      throw error;
    }
  }

  // ---- reading, with the same results as the node's shard, except that a record in the inline file has an empty value ----

  record(key: Uint8Array): StoredRecord | null {
    const row = this.#tables.get<RecordRow>("SELECT version, link, crc, value FROM record WHERE key = ?", key);
    return row === null ? null : this.#checked(row);
  }

  #checked({ version, link, crc, value }: RecordRow): StoredRecord {
    if (Bun.hash.crc32(value) !== crc) throw new ManifestError(this, `${this.file}: a record fails its checksum`);
    return { version, link, value };
  }

  counters(ino: number): Counters | null {
    return this.#tables.get("SELECT links, entries, mtimeSec, mtimeNsec, bumps FROM folder WHERE ino = ?", ino);
  }

  /** Records with from <= key < to, up to `limit` records or `maxBytes`. */
  range(
    from: Uint8Array,
    to: Uint8Array,
    limit: number,
    maxBytes: number,
  ): { records: { key: Uint8Array; record: StoredRecord }[]; more: boolean } {
    const records: { key: Uint8Array; record: StoredRecord }[] = [];
    let bytes = 0;
    for (let at = from; ; ) {
      const step = Math.min(RANGE_STEP, limit + 1 - records.length);
      const rows = this.#tables.all<KeyedRow>(
        // SQLite compiles a statement with a bare LIMIT parameter again for each call.
        "SELECT key, version, link, crc, value FROM record WHERE key >= ? AND key < ? ORDER BY key LIMIT +?",
        at,
        to,
        step,
      );
      for (const row of rows) {
        if (records.length === limit || (records.length > 0 && bytes >= maxBytes)) return { records, more: true };
        records.push({ key: row.key, record: this.#checked(row) });
        bytes += row.key.length + row.value.length;
      }
      const last = rows.at(-1);
      if (last === undefined || rows.length < step) return { records, more: false };
      at = Buffer.concat([last.key, new Uint8Array(1)]);
    }
  }

  /** The inode counts as leased, because it cannot change while it is staged. */
  bundle({ ino, kind, inlineAt }: InodeRow, region0MaxBytes: number): InodeBundle {
    const attr = this.record(inodeKey(ino));
    if (attr === null) return { ino, attr, counters: null, region0: null, leased: false };
    const counters = kind === DataKind.directory ? this.counters(ino) : null;
    let region0: StoredRecord | null = null;
    if (region0MaxBytes > 0 && kind !== DataKind.none && kind !== DataKind.directory && inlineAt == null) {
      region0 = this.record(regionKey(ino, 0));
      if (region0 !== null && region0.value.length > region0MaxBytes) region0 = null;
    }
    return { ino, attr, counters, region0, leased: true };
  }

  /** Entries of a directory after a hash; without their inodes. */
  list(dir: number, after: Uint8Array, limit: number, maxBytes: number): { entries: ListEntry[]; more: boolean } {
    const prefix = dentryPrefix(dir);
    const from = after.length === 0 ? prefix : Buffer.concat([dentryKey(dir, after), new Uint8Array(1)]);
    const { records, more } = this.range(from, prefixEnd(prefix) ?? prefix, limit, maxBytes);
    const at = prefix.length;
    return {
      entries: records.map(({ key, record }) => ({ hash: key.slice(at, at + NAME_HASH_BYTES), dentry: record, inode: null })),
      more,
    };
  }

  /** All records under a prefix, in order. */
  *all(prefix: Uint8Array): Generator<{ key: Uint8Array; record: StoredRecord }> {
    const to = prefixEnd(prefix) ?? prefix;
    for (let from = prefix, more = true; more; ) {
      const page = this.range(from, to, RANGE_STEP, Number.POSITIVE_INFINITY);
      yield* page.records;
      from = Buffer.concat([page.records.at(-1)?.key ?? prefix, new Uint8Array(1)]);
      ({ more } = page);
    }
  }

  /** The attributes of an inode, which must be in the manifest. */
  attributes(canonical: Pick<Canonical, "attributes">, ino: number): InodeAttributes {
    const record = this.record(inodeKey(ino));
    if (record === null) throw new ManifestError(this, `${this.file}: no inode ${ino}`);
    return canonical.attributes(ino, record);
  }

  inode(ino: number): InodeRow | null {
    return this.#tables.get("SELECT * FROM inode WHERE ino = ?", ino);
  }

  *inodes(): Generator<InodeRow> {
    for (let after = -1, more = true; more; ) {
      const rows = this.#tables.all<InodeRow>("SELECT * FROM inode WHERE ino > ? ORDER BY ino LIMIT ?", after, SCAN_ROWS);
      yield* rows;
      more = rows.length === SCAN_ROWS;
      after = rows.at(-1)?.ino ?? after;
    }
  }

  /** The namespace's size and free space at staging time; null if a release before 0.4.0 staged it. */
  get space(): ResponseOf<"statfs"> | null {
    const stored = this.#meta("space");
    try {
      return stored === null ? null : (JSON.parse(stored) as ResponseOf<"statfs">);
    } catch (cause) {
      throw new ManifestError(this, `${this.file}: its figures of free space are corrupt`, { cause });
    }
  }

  /** The stamp of an inode's image when it was last known to be intact (data/image-stamp.ts); null: none. */
  stampOf(ino: number): string | null {
    return this.#meta(`stamp ${ino}`);
  }

  // ---- writing ----

  setSpace(space: ResponseOf<"statfs">): void {
    this.#setMeta("space", JSON.stringify(space));
  }

  setStamp(ino: number, stamp: string): void {
    this.#setMeta(`stamp ${ino}`, stamp);
  }

  /** Starts a pass over an unfinished manifest. Returns whether it is the first. */
  startPass(): boolean {
    this.mark = Number(this.#meta("mark") ?? 0) + 1;
    this.#setMeta("mark", String(this.mark));
    return this.mark === 1;
  }

  putRecord(key: Uint8Array, { version, link, value }: StoredRecord): void {
    this.#tables.run("INSERT OR REPLACE INTO record VALUES (?, ?, ?, ?, ?)", key, version, link, Bun.hash.crc32(value), value);
  }

  putCounters(ino: number, { links, entries, mtimeSec, mtimeNsec, bumps }: Counters): void {
    this.#tables.run("INSERT OR REPLACE INTO folder VALUES (?, ?, ?, ?, ?, ?)", ino, links, entries, mtimeSec, mtimeNsec, bumps);
  }

  /** Adds an inode as staged, with the current mark. */
  putInode({ ino, version, bytes, kind, imageVersion, generation, inlineAt = null, inlineCrc = null }: Omit<InodeRow, "state">): void {
    this.inodeFilter.add(ino);
    const sql = "INSERT OR REPLACE INTO inode VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)";
    this.#tables.run(sql, ino, version, bytes, kind, StageState.staged, imageVersion, generation, this.mark, inlineAt, inlineCrc);
  }

  setState(ino: number, state: number): void {
    this.#tables.run("UPDATE inode SET state = ? WHERE ino = ?", state, ino);
  }

  /** Records that a complete dataset has lost data. */
  setCorrupt(): void {
    if (this.isIntact) this.#setMeta("corrupt", "yes");
    this.isIntact = false;
  }

  /** Deletes an inode's attributes, regions and extended attributes. */
  deleteRecords(ino: number): void {
    const row = this.inode(ino);
    if (row === null) return;
    this.decoded?.delete(row);
    this.wholeChunks?.delete(ino);
    const prefix = inodePrefix(ino);
    this.#tables.run("DELETE FROM record WHERE key >= ? AND key < ?", prefix, prefixEnd(prefix) ?? prefix);
  }

  /** Deletes some entries of a directory. Returns false once it has none. */
  deleteSomeEntries(dir: number): boolean {
    const prefix = dentryPrefix(dir);
    const sql = "DELETE FROM record WHERE rowid IN (SELECT rowid FROM record WHERE key >= ? AND key < ? LIMIT ?)";
    return this.#tables.run(sql, prefix, prefixEnd(prefix) ?? prefix, SCAN_ROWS) > 0 || this.decoded?.deleteSomeEntries(dir) === true;
  }

  /** A directory's entries must be deleted first. */
  deleteInode(ino: number): void {
    this.transaction(() => {
      this.deleteRecords(ino);
      this.#tables.run("DELETE FROM folder WHERE ino = ?", ino);
      this.#tables.run("DELETE FROM inode WHERE ino = ?", ino);
    });
  }

  setTotals(totals: Totals): void {
    this.totals = totals;
    this.#setMeta("files", String(totals.files));
    this.#setMeta("bytes", String(totals.bytes));
  }

  /** Marks the dataset as ready for use. */
  complete(stagedAt: string): void {
    this.transaction(() => {
      this.#setMeta("inodeFilter", this.inodeFilter.encode());
      this.#setMeta("chunkFilter", this.places.filter.encode());
      this.#setMeta("stagedAt", stagedAt);
    });
    this.stagedAt = stagedAt;
  }

  /** Checkpoints the WAL if possible. Otherwise the next open recovers it. */
  close(): void {
    if (this.closed.aborted) return;
    this.#closing.abort(new ManifestError(this, `${this.file}: is closed`));
    try {
      this.#endReading();
      this.#db.run(`PRAGMA main.wal_checkpoint(${this.#keepsJournal ? "FULL" : "TRUNCATE"})`);
    } catch {
      // A full or failing disk, or a corrupt file.
    }
    for (const statement of this.#statements.values()) statement.finalize();
    this.#db.close(true);
    this.#warmer.close();
    this.decoded?.close();
  }
}
