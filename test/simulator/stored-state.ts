/**
 * Checks of the stored state. They read a node's tables and list the chunk store with code of their own, and believe none of the node's counts.
 *
 * - When a chunk is deleted, no record or snapshot refers to it, and no session has uploaded it in the last 10 minutes without committing
 *   or releasing it.
 * - When the mounts are flushed, reference counts equal a recount, each referenced chunk exists, and no history outlasts its snapshots.
 *   Each chunk's size is its file's, and the shards' sums are those of their rows.
 * - The tenant's usage is at most its records and all chunks, and without faults at least its records and their chunks.
 */
import { constants, Database } from "bun:sqlite";
import { existsSync, readdirSync, statSync } from "node:fs";
import { basename, dirname, join } from "node:path";
import type { Disk } from "./runtime/disk.ts";
import type { Topology } from "./topology.ts";
import { EVERY_MOUNT, type World } from "./world.ts";

/** In a cluster, a number may follow the id. */
const CHUNK_FILE = /^[0-9a-f]{64}(-\d+)?$/;
const ID_DIGITS = 64;
/** NODE-8. */
const CHARGE_MIN_BYTES = 4_096;

interface Row {
  readonly key: string;
  readonly version: number;
  /** The delta that replaced or deleted it; null: it is live. */
  readonly died: number | null;
  /** The ids and a shorter checksum, in hexadecimal. */
  readonly chunks: string;
}

interface SizeRow {
  readonly id: string;
  readonly refs: number;
  /** null: a power loss has torn it from the journal. */
  readonly bytes: number | null;
  readonly counted: number;
}

interface Shard {
  readonly ns: string;
  /** Records and history that have chunks. */
  readonly rows: readonly (Row & { readonly isVisible: boolean })[];
  /** The node's reference counts. null while a deferred delete or a purge is changing them. */
  readonly counts: ReadonlyMap<string, number> | null;
  readonly recordBytes: number;
  readonly sizes: readonly SizeRow[];
  readonly sums: { readonly charged: number; readonly counted: number };
}

function readShard(ns: string, db: Database): Shard {
  const all = <T>(sql: string): T[] => {
    using statement = db.prepare<T, []>(sql);
    return statement.all();
  };
  const hasHistory = all("SELECT 1 FROM sqlite_master WHERE name = 'history'").length > 0;
  const ofHistory = <T>(sql: string): T[] => (hasHistory ? all<T>(sql) : []);
  const select = (died: string, table: string): string =>
    `SELECT hex(key) AS key, version, ${died} AS died, lower(hex(chunks)) AS chunks FROM ${table} WHERE chunks IS NOT NULL`;
  const snapshots = ofHistory<{ seq: number }>("SELECT seq FROM snapshots");
  const dropSeqs = ofHistory<{ prefix: string; seq: number }>("SELECT hex(prefix) AS prefix, seq FROM drop_seqs");
  const drops = all<{ prefix: string }>("SELECT hex(prefix) AS prefix FROM drops");
  const rows = [...all<Row>(select("NULL", "records")), ...ofHistory<Row>(select("died", "history"))].map((row) => {
    const drop = drops.find(({ prefix }) => row.key.startsWith(prefix));
    const died = row.died ?? (drop === undefined ? null : (dropSeqs.find(({ prefix }) => prefix === drop.prefix)?.seq ?? 0));
    return { ...row, died, isVisible: died === null || snapshots.some(({ seq }) => row.version <= seq && seq < died) };
  });
  const isSettled = drops.length + ofHistory("SELECT 1 FROM purges").length === 0;
  const counts = all<SizeRow>("SELECT lower(hex(id)) AS id, refs, bytes, counted FROM chunk_refs");
  const [sums] = all<Shard["sums"]>("SELECT total(charged) AS charged, total(counted) AS counted FROM chunk_sums");
  const bytesOf = (table: string): string =>
    `SELECT total(iif(typeof(key) = 'integer', length(value), max(length(value), length(key) + ifnull(length(chunks), 0)))) AS bytes FROM ${table}`;
  const tables = [...all<{ bytes: number }>(bytesOf("records")), ...ofHistory<{ bytes: number }>(bytesOf("history"))];
  const recordBytes = tables.reduce((sum, { bytes }) => sum + bytes, 0);
  return { ns, rows, recordBytes, sizes: counts, sums, counts: isSettled ? new Map(counts.map(({ id, refs }) => [id, refs])) : null };
}

function idsOf({ chunks }: Row): string[] {
  return Array.from({ length: Math.floor(chunks.length / ID_DIGITS) }, (_, i) => chunks.slice(i * ID_DIGITS, (i + 1) * ID_DIGITS));
}

const describe = (ns: string, { key, died }: Row): string => `${died === null ? "record" : "a snapshot's record"} ${key} of ${ns}`;

export class StoredState {
  readonly #world: World;
  readonly #topology: Topology;

  constructor(world: World, topology: Topology) {
    this.#world = world;
    this.#topology = topology;
  }

  /** The id of each chunk file, in hexadecimal. */
  chunks(directory = this.#topology.chunkDirectory): string[] {
    const names = existsSync(directory) ? readdirSync(directory, { recursive: true, encoding: "utf8" }).map((path) => basename(path)) : [];
    return names.filter((name) => CHUNK_FILE.test(name)).map((name) => name.slice(0, ID_DIGITS));
  }

  /** The newest changes are in the node's open transaction, so an open shard is read through the node's own connection. */
  #shards(disk: Disk): Shard[] {
    return this.#world.namespaces.flatMap((ns) => {
      const path = join(disk.directory, "tenants", this.#world.site.tenant, "namespaces", ns, "shard.db");
      const open = disk.connectionsTo(path);
      if (open.length > 0) return readShard(ns, open.find((db) => db.inTransaction) ?? open[0]);
      // After a crash, the file is incomplete until the node has opened it.
      if (!existsSync(path) || (statSync(`${path}-wal`, { throwIfNoEntry: false })?.size ?? 0) > 0) return [];
      using db = new Database(`file:${path}?immutable=1`, constants.SQLITE_OPEN_URI | constants.SQLITE_OPEN_READONLY);
      return readShard(ns, db);
    });
  }

  /** SPACE-2, SPACE-3, SNAP-3, CLUSTER-6. Call it when the node with this disk has deleted a file. */
  checkDeletion(path: string, disk: Disk): void {
    const world = this.#world;
    if (!path.startsWith(this.#topology.chunkDirectory) || !CHUNK_FILE.test(basename(path))) return;
    const chunk = basename(path).slice(0, ID_DIGITS);
    // It was stored again under another number.
    if (this.chunks(dirname(path)).includes(chunk)) return;
    for (const { ns, rows } of this.#shards(this.#topology.ownerDisk ?? disk)) {
      const row = rows.find(({ isVisible, chunks }) => isVisible && chunks.includes(chunk));
      if (row !== undefined) world.history.find("a referenced chunk is deleted", `${chunk}, of ${describe(ns, row)}`);
    }
    const holder = world.wiretap.holderOf(chunk);
    // SHARE-9: an unreachable session loses its uploads when space is short.
    const mayBeEvicted = world.wasDiskFull || (world.hasTightQuota && world.wasCutOff(EVERY_MOUNT));
    if (holder !== undefined && !mayBeEvicted) world.history.find("an uncommitted upload is deleted", `${chunk}, of ${holder}`);
  }

  /** The size of each chunk file, by its id in hexadecimal. */
  #sizes(): Map<string, number> {
    const directory = this.#topology.chunkDirectory;
    const paths = existsSync(directory) ? readdirSync(directory, { recursive: true, encoding: "utf8" }) : [];
    const chunks = paths.filter((path) => CHUNK_FILE.test(basename(path)));
    return new Map(chunks.map((path) => [basename(path).slice(0, ID_DIGITS), statSync(join(directory, path)).size]));
  }

  /** NODE-7, NODE-8: each referenced chunk has its file's size, and the sums are those of the rows. */
  #checkSizes(): void {
    const { history } = this.#world;
    const disk = this.#topology.ownerDisk;
    const stored = this.#sizes();
    for (const { ns, sizes, sums } of disk === null ? [] : this.#shards(disk)) {
      const found = { charged: 0, counted: 0 };
      for (const { id, refs, bytes, counted } of sizes) {
        if (bytes === null && this.#world.powerLostMs > 0) continue;
        if (refs > 0 && stored.has(id) && bytes !== stored.get(id))
          history.find("a chunk's size is wrong", `${id} in ${ns}: ${bytes} in its row, ${stored.get(id)} in the store`);
        if (refs > 0) found.charged += Math.max(bytes ?? 0, CHARGE_MIN_BYTES);
        found.counted += counted * (bytes ?? 0);
      }
      if (!Bun.deepEquals(found, sums)) history.find("a sum of sizes is wrong", `${ns}: ${JSON.stringify({ sums, found })}`);
    }
  }

  /** NODE-7: a tenant uses at least its records and their chunks, and at most its records and all chunks. null: a shard cannot be read. */
  usageBounds(): { least: number; most: number } | null {
    const disk = this.#topology.ownerDisk;
    const shards = disk === null ? [] : this.#shards(disk);
    if (shards.length < this.#world.namespaces.length) return null;
    const referenced = new Set(shards.flatMap(({ rows }) => rows.flatMap(idsOf)));
    let least = shards.reduce((sum, { recordBytes }) => sum + recordBytes, 0);
    let most = least;
    for (const [id, bytes] of this.#sizes()) {
      most += bytes;
      if (referenced.has(id)) least += bytes;
    }
    return { least, most };
  }

  /** Call it while no commit is in flight. */
  checkReferences(): void {
    const { history } = this.#world;
    const disk = this.#topology.ownerDisk;
    const stored = new Set(this.chunks());
    this.#checkSizes();
    for (const { ns, rows, counts } of disk === null ? [] : this.#shards(disk)) {
      const recounted = new Map<string, number>();
      for (const row of rows) {
        for (const id of idsOf(row)) recounted.set(id, (recounted.get(id) ?? 0) + 1);
        const lost = row.isVisible ? idsOf(row).find((id) => !stored.has(id)) : undefined;
        if (lost !== undefined) history.find("a referenced chunk is missing", `${lost}, of ${describe(ns, row)}`);
        if (!row.isVisible && counts !== null) history.find("history outlasts its snapshots", describe(ns, row));
      }
      if (counts === null) continue;
      for (const id of new Set([...counts.keys(), ...recounted.keys()])) {
        const [counted, found] = [counts.get(id) ?? 0, recounted.get(id) ?? 0];
        if (counted !== found) history.find("a reference count is wrong", `${id} in ${ns}: ${counted} counted, ${found} in records`);
      }
    }
  }
}
