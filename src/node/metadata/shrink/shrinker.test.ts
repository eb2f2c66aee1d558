// @needs fallocate
/** A database returns the space of deleted records while it is in use, and keeps all others. */

import { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { allocatedBytes } from "#node/disk/disk-space.ts";
import { until } from "#test/support/deadline.ts";
import { hasWal } from "../checkpoint/wal.ts";
import { commandRequest } from "../history/commands.ts";
import { makeShard } from "../sqlite/create-shard.ts";
import { SqliteEngine } from "../sqlite/engine.ts";
import { SqliteShard } from "../sqlite/shard.ts";
import { canShrink } from "../tables/database.ts";
import { newMark } from "../tables/journal-mark.ts";
import { makeDelta } from "../testing/deltas.ts";
import { rewriteShards } from "./rewrite.ts";

const ROOT = mkdtempSync(join(tmpdir(), "kiseki-shrink-"));
afterAll(() => rmSync(ROOT, { recursive: true }));

const SESSION = new Uint8Array(16).fill(1);
const RECORD_BYTES = 32_000;
const NO_RESERVE = { releaseFor: () => undefined };
const BATCH = 32;
const range = (from: number, to: number): number[] => Array.from({ length: to - from }, (_, i) => from + i);
const keyOf = (n: number): Uint8Array => regionKey(n + 2, 0);
const contentOf = (n: number): Uint8Array => Buffer.alloc(RECORD_BYTES, `${n} `);
const newPath = (): string => join(mkdtempSync(join(ROOT, "shard-")), "shard.db");

class Fixture {
  readonly live = new Set<number>();
  readonly #failures: unknown[] = [];
  path = newPath();
  shard: SqliteShard;
  #id = 0;

  /** An "old" database is as releases before 0.6.0 created it. */
  static async create(kind: "new" | "old", records: number): Promise<Fixture> {
    const fixture = new Fixture();
    await makeShard(fixture.path, newMark());
    if (kind === "old") fixture.changeFile((db) => db.run("PRAGMA auto_vacuum=NONE; VACUUM"));
    fixture.open();
    await fixture.change(range(0, records), []);
    return fixture;
  }

  open(): void {
    this.shard = new SqliteShard(this.path, null, undefined, null, null, {
      onFull: () => this.#failures.push("full"),
      onShrinkFailure: (_, error) => this.#failures.push(error),
    });
  }

  inFile<T>(work: (db: Database) => T): T {
    using db = new Database(this.path);
    return work(db);
  }

  changeFile(work: (db: Database) => void): void {
    this.inFile(work);
    removeSums(this.path);
  }

  async change(added: number[], deleted: number[]): Promise<void> {
    for (let at = 0; at < Math.max(added.length, deleted.length); at += BATCH) {
      const puts = added.slice(at, at + BATCH).map((n) => ({ key: keyOf(n), link: 0, chunks: [], value: contentOf(n) }));
      const delta = makeDelta(++this.#id, { puts, deletes: deleted.slice(at, at + BATCH).map(keyOf), resolvedBelow: this.#id });
      expect(await this.shard.commit({ session: SESSION, delta })).toMatchObject({ ok: true });
    }
    for (const n of added) this.live.add(n);
    for (const n of deleted) this.live.delete(n);
  }

  get diskBytes(): number {
    const directory = dirname(this.path);
    return readdirSync(directory).reduce((sum, name) => sum + allocatedBytes(statSync(join(directory, name))), 0);
  }

  untilShrunk(records = this.live.size): Promise<void> {
    return until(() => !this.shard.isShrinking && this.diskBytes < 1.15 * records * RECORD_BYTES + 2 * MIB, "the space to return");
  }

  /** Continues with the files as a kill would leave them. */
  async kill(): Promise<void> {
    const copy = newPath();
    cpSync(dirname(this.path), dirname(copy), { recursive: true });
    await this.shard.close();
    this.path = copy;
  }

  async closeIntact(): Promise<void> {
    for (const n of this.live) {
      const { records } = await this.shard.range(keyOf(n), keyOf(n + 1), 1, MIB);
      expect(Buffer.compare(records[0].record.value, contentOf(n))).toBe(0);
    }
    expect(await Array.fromAsync(this.shard.verify(() => undefined))).toEqual([]);
    await this.shard.close();
    expect(this.inFile((db) => db.query("PRAGMA integrity_check").values())).toEqual([["ok"]]);
    expect(this.#failures).toEqual([]);
  }
}

test.concurrent("[SPACE-10] space returns while other records come and go", async () => {
  const fixture = await Fixture.create("new", 1_200);
  await fixture.change(
    [],
    range(0, 1_200).filter(() => Math.random() < 0.65),
  );
  await until(() => fixture.shard.isShrinking);
  for (let n = 2_000; fixture.shard.isShrinking; n++) {
    await fixture.change([n], [...fixture.live].slice(0, 1));
    await Bun.sleep(10);
  }
  await fixture.change([], [...fixture.live].slice(0, 64));
  await fixture.untilShrunk();
  expect(statSync(fixture.path).size).toBeLessThan(1_200 * RECORD_BYTES);
  await fixture.change(range(1_200, 1_500), []);
  await fixture.closeIntact();
});

test("deletions that outrun the steps complete, and their space returns", async () => {
  const fixture = await Fixture.create("new", 5_000);
  await fixture.change([], range(0, 4_400));
  const fullBytes = fixture.shard.fileBytes();
  await until(() => fixture.shard.fileBytes() < fullBytes, "the first step");
  await fixture.change([], range(4_400, 4_950));
  await fixture.untilShrunk();
  await fixture.closeIntact();
});

test.concurrent("an old database shrinks only by a rewrite, and its history keeps its rowids", async () => {
  const fixture = await Fixture.create("old", 200);
  await fixture.shard.commit(commandRequest({ create: "first", token: 0 }));
  await fixture.change([], range(0, 150));
  await fixture.shard.commit(commandRequest({ create: "second", token: 0 }));
  await fixture.change([], range(150, 160));
  await fixture.shard.commit(commandRequest({ delete: (await fixture.shard.snapshots())[0].id }));
  await until(() => !fixture.shard.isBusy);
  await fixture.untilShrunk(200);
  expect(fixture.shard.rewriteGainBytes).toBeWithin(140 * RECORD_BYTES, 160 * RECORD_BYTES);
  await fixture.closeIntact();
  rewriteShards([fixture.path], NO_RESERVE, { info: () => undefined });
  fixture.open();
  expect(fixture.shard.fileBytes()).toBeLessThan(60 * RECORD_BYTES);
  expect(fixture.shard.rewriteGainBytes).toBe(0);
  await fixture.closeIntact();
  expect(fixture.inFile(canShrink)).toBe(true);
  expect(fixture.inFile((db) => db.query("SELECT rowid FROM history ORDER BY 1").values().flat())).toEqual(range(151, 161));
});

test.concurrent("a backup's frozen file stays as it is, and shrinks afterwards", async () => {
  const fixture = await Fixture.create("new", 200);
  await fixture.shard.close();
  fixture.open();
  await fixture.change([], [0]);
  fixture.shard.freeze();
  const before = Bun.hash(readFileSync(fixture.path));
  await fixture.change([], range(1, 190));
  await until(() => fixture.shard.isShrinking);
  // Longer than the delay before the first step.
  await Bun.sleep(2_000);
  expect(Bun.hash(readFileSync(fixture.path))).toBe(before);
  expect(fixture.shard.thaw()).toBe(true);
  await fixture.untilShrunk();
  await fixture.closeIntact();
});

test.concurrent("the rewrite of a killed node's database keeps the deltas of its journal", async () => {
  const fixture = await Fixture.create("old", 400);
  await fixture.change([], range(0, 300));
  await fixture.shard.close();
  fixture.open();
  await fixture.change([500], [300]);
  await fixture.kill();
  const logged: string[] = [];
  const log = (_: unknown, message: string) => logged.push(message);
  rewriteShards([fixture.path, fixture.path], NO_RESERVE, { info: log, error: log });
  expect(logged).toEqual(["database rewritten"]);
  expect(statSync(fixture.path).size).toBeLessThan(110 * RECORD_BYTES);
  expect(hasWal(fixture.path)).toBe(true);
  fixture.open();
  await fixture.closeIntact();
});

test.concurrent("[SPACE-9] commits allocate the holes that their checkpoint will fill", async () => {
  const fixture = await Fixture.create("old", 10);
  await fixture.shard.close();
  fixture.changeFile((db) => db.run("PRAGMA secure_delete=ON; CREATE TABLE gone AS SELECT zeroblob(12000000); DROP TABLE gone"));
  expect(Bun.spawnSync(["fallocate", "--dig-holes", fixture.path]).exitCode).toBe(0);
  fixture.open();
  const allocated = (): number => allocatedBytes(statSync(fixture.path));
  // The second round starts the WAL over.
  for (const first of [1_000, 2_000]) {
    await fixture.change([first - 1], []);
    const before = allocated();
    fixture.shard.freeze();
    await fixture.change(range(first, first + 100), []);
    fixture.shard.freeze();
    expect(allocated() - before).toBeWithin(98 * RECORD_BYTES, 110 * RECORD_BYTES);
    expect(fixture.shard.thaw()).toBe(true);
    await fixture.shard.copyTo(newPath());
  }
  await fixture.closeIntact();
});

test.concurrent("[BACKUP-1] a backup's snapshot has the journal's deltas, even if a killed rewrite has removed the WAL", async () => {
  const fixture = await Fixture.create("old", 5);
  await fixture.kill();
  expect(fixture.inFile((db) => db.query("SELECT count(*) FROM records").values())).toEqual([[0]]);
  expect(hasWal(fixture.path)).toBe(false);
  const [engine, snapshot] = [new SqliteEngine(dirname(newPath())), dirname(newPath())];
  cpSync(dirname(fixture.path), dirname(engine.fileOf("t", "n")), { recursive: true });
  const shard = await engine.open("t", "n");
  const { files } = await engine.freeze(snapshot);
  await shard.commit({ session: SESSION, delta: makeDelta(2, { deletes: [keyOf(0)] }) });
  await engine.close();
  fixture.path = join(snapshot, files[0].file);
  fixture.open();
  await fixture.closeIntact();
});
