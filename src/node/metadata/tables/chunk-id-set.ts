/**
 * A sorted set of chunk ids that may exceed memory, for the commands that go through all of a tenant's chunks. Beyond its cache SQLite keeps
 * it in a nameless file in $TMPDIR or /var/tmp, with about 45 bytes for each id.
 */
import { Database } from "bun:sqlite";

/** The cache holds about 1.5 million ids. */
const CACHE_KIB = 64 * 1_024;
const PAGE_IDS = 4_096;

type Id = Uint8Array;

/** All methods throw SQLite's errors. */
export class ChunkIdSet implements Disposable, Iterable<Id> {
  size = 0;
  readonly #db = new Database(":memory:");

  constructor() {
    // One transaction for its whole life, so that nothing is written before the cache is full.
    this.#db.run(`PRAGMA temp_store=FILE; PRAGMA temp.journal_mode=OFF; PRAGMA temp.cache_size=-${CACHE_KIB};
      CREATE TEMP TABLE ids(id BLOB PRIMARY KEY, count INTEGER NOT NULL) WITHOUT ROWID; BEGIN`);
  }

  add(id: Id): void {
    const sql = "INSERT INTO ids VALUES(?, 1) ON CONFLICT(id) DO UPDATE SET count = count + 1 RETURNING count";
    if (this.#count(sql, id) === 1) this.size++;
  }

  has(id: Id): boolean {
    return this.#count("SELECT count FROM ids WHERE id = ?", id) > 0;
  }

  /** @returns how often the id was added; 0 if it was absent */
  delete(id: Id): number {
    const count = this.#count("DELETE FROM ids WHERE id = ? RETURNING count", id);
    if (count > 0) this.size--;
    return count;
  }

  #count(sql: string, id: Id): number {
    return this.#db.query<{ count: number }, [Id]>(sql).all(id)[0]?.count ?? 0;
  }

  /** Yields the ids in ascending order. Ids may be deleted meanwhile. */
  *pages(): Generator<Id[]> {
    const page = this.#db.query<{ id: Id }, [Id, number]>("SELECT id FROM ids WHERE id > ? ORDER BY id LIMIT ?");
    // One zero byte sorts before every id.
    for (let after: Id | undefined = new Uint8Array(1); after !== undefined;) {
      const ids: Id[] = page.all(after, PAGE_IDS).map(({ id }) => id);
      if (ids.length > 0) yield ids;
      after = ids.at(-1);
    }
  }

  *[Symbol.iterator](): Generator<Id> {
    for (const ids of this.pages()) yield* ids;
  }

  [Symbol.dispose](): void {
    this.#db.close();
  }
}

/** A set for each tenant. */
export class TenantChunkIds extends Map<string, ChunkIdSet> implements Disposable {
  /** Creates the tenant's set if it has none. */
  of(tenant: string): ChunkIdSet {
    const ids = this.get(tenant) ?? new ChunkIdSet();
    this.set(tenant, ids);
    return ids;
  }

  /** The ids in all sets. */
  get total(): number {
    return this.values().reduce((sum, { size }) => sum + size, 0);
  }

  [Symbol.dispose](): void {
    for (const ids of this.values()) ids[Symbol.dispose]();
  }
}
