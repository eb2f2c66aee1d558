import { Database } from "bun:sqlite";
import { afterEach, beforeEach, expect, test } from "bun:test";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { Chance, SEED } from "#test/random/settings.ts";
import { requireIntactPages, withoutPageChecks, withPageSums } from "./checked-database.ts";
import { badPagesOf, copySums, STEP_PAGES, stepsWithoutSums } from "./database-files.ts";
import { ENTRY_BYTES, sumsOf, sumsPath } from "./page-sums.ts";
import { FAULTS, injectFault } from "./testing/faults.ts";

const ROWS = 600;
const CORRUPT = { code: "SQLITE_CORRUPT" };
let directory = "";
let path = "";

beforeEach(() => {
  directory = mkdtempSync(join(tmpdir(), "kiseki-sums-"));
  path = join(directory, "test.db");
});
afterEach(() => rmSync(directory, { recursive: true }));

function open(journaling: "wal" | "rollback" = "wal", file = path): Database {
  const db = withPageSums(new Database(file), file, journaling);
  try {
    if (statSync(file).size === 0) db.run("PRAGMA auto_vacuum=INCREMENTAL");
    if (journaling === "wal") db.run("PRAGMA journal_mode=WAL; PRAGMA wal_autocheckpoint=0");
    return db;
  } catch (error) {
    db.close();
    throw error;
  }
}

/** Every tenth value needs overflow pages, of which SQLite reads the last only in part. */
const contentOf = (row: number, round: number): Buffer => Buffer.alloc(row % 10 === 0 ? 9_000 : 2_500, `${row} ${round};`);

function fill(db: Database, round: number, rows = ROWS): void {
  db.transaction(() => {
    db.run("CREATE TABLE IF NOT EXISTS t(row INTEGER PRIMARY KEY, value BLOB)");
    db.run("DELETE FROM t WHERE row >= ?", [rows]);
    for (let row = 0; row < rows; row++) db.run("INSERT OR REPLACE INTO t VALUES(?, ?)", [row, contentOf(row, round)]);
  })();
}

function written(round: number, journaling: "wal" | "rollback" = "wal"): Buffer {
  {
    using db = open(journaling);
    fill(db, round);
  }
  return readFileSync(path);
}

/** "right", "wrong", or the code of the error. */
function outcome(round: number, { rows = ROWS, journaling = "wal" as "wal" | "rollback", file = path } = {}): string {
  try {
    using db = open(journaling, file);
    const found = db.query<{ value: Uint8Array }, []>("SELECT value FROM t ORDER BY row").all();
    requireIntactPages(db);
    return found.length === rows && found.every(({ value }, row) => contentOf(row, round).equals(value)) ? "right" : "wrong";
  } catch (error) {
    return (error as { code: string }).code;
  }
}

test.each(FAULTS)("[TRUST-11] the fault '%s' gives no wrong row, and is found even in an unused page", async (fault) => {
  const chance = new Chance(SEED);
  const earlier = written(1);
  const content = written(2);
  const sums = readFileSync(sumsPath(path));
  expect(sums.subarray(ENTRY_BYTES)).toEqual(Buffer.from(sumsOf(content).buffer).subarray(ENTRY_BYTES));
  for (let i = 0; i < 8; i++) {
    writeFileSync(path, content);
    writeFileSync(sumsPath(path), sums);
    injectFault(path, fault, chance, earlier);
    if (fault !== "cut") expect(await badPagesOf(path)).toHaveLength(1);
    expect(outcome(2)).toBeOneOf(fault === "cut" ? [CORRUPT.code] : [CORRUPT.code, "right"]);
  }
});

test("a bad page costs only its own rows, and does not get a new sum", async () => {
  const content = written(1);
  content[content.indexOf("301 1;301 1;")] ^= 1;
  writeFileSync(path, content);
  for (let i = 0; i < 2; i++) {
    using db = open();
    const read = (row: number) => db.query<{ value: Uint8Array }, [number]>("SELECT value FROM t WHERE row = ?").get(row)?.value;
    expect(withoutPageChecks(db, () => read(301))).toHaveLength(2_500);
    expect(() => read(301)).toThrow(expect.objectContaining(CORRUPT));
    expect(read(5)).toEqual(new Uint8Array(contentOf(5, 1)));
    expect(() => requireIntactPages(db)).toThrow(/^page \d+ fails its checksum$/);
  }
  const copy = join(directory, "copy.db");
  cpSync(path, copy);
  await copySums(path, copy);
  expect(await badPagesOf(copy)).toHaveLength(1);
});

test.each(["flip", "zero", "misplaced", "cut", "deleted", "a directory"] as const)(
  "[TRUST-12] sums with the fault '%s' raise no alarm, and are set again",
  async (fault) => {
    const content = written(1);
    const sums = readFileSync(sumsPath(path));
    if (fault === "deleted" || fault === "a directory") rmSync(sumsPath(path));
    else injectFault(sumsPath(path), fault, new Chance(SEED), sums);
    if (fault === "a directory") mkdirSync(sumsPath(path));
    expect([outcome(1), await badPagesOf(path)]).toEqual(["right", []]);
    expect([readFileSync(path).equals(content), readFileSync(sumsPath(path)).equals(sums)]).toEqual([true, true]);
  },
);

test("[TRUST-12] sums that are deleted while two connections use them raise no alarm", () => {
  written(1);
  {
    using first = open();
    fill(first, 2);
    rmSync(sumsPath(path));
    {
      using second = open();
      second.run("PRAGMA wal_checkpoint(TRUNCATE)");
    }
    first.run("PRAGMA shrink_memory");
    requireIntactPages(first);
    fill(first, 3);
  }
  expect(outcome(3)).toBe("right");
});

/** Each block is as before or as after the writes, or has not reached the disk. */
function torn(before: Buffer, after: Buffer, chance: Chance): Buffer {
  const result = Buffer.alloc(chance.pick([before, after]).length);
  for (let at = 0; at < result.length; at += PAGE_BYTES) {
    const source = at >= after.length ? before : chance.pick([before, after]);
    if (at < source.length) source.copy(result, at, at, at + PAGE_BYTES);
  }
  return result;
}

test.each([
  ["grows", 2 * ROWS],
  ["shrinks", ROWS / 3],
])("[TRUST-12] a power failure at any point of a checkpoint that %s the file raises no alarm", async (_, rows) => {
  const chance = new Chance(SEED);
  written(1);
  using db = open();
  fill(db, 2, rows);
  db.query("PRAGMA incremental_vacuum").all();
  const files = () => [path, sumsPath(path)].map((file) => readFileSync(file));
  const [wal, before] = [readFileSync(`${path}-wal`), files()];
  db.run("PRAGMA wal_checkpoint(PASSIVE)");
  const after = files();
  expect(after[0].length > before[0].length).toBe(rows > ROWS);
  const file = join(directory, "crashed.db");
  for (let i = 0; i < 4; i++) {
    writeFileSync(`${file}-wal`, wal);
    for (const [n, target] of [file, sumsPath(file)].entries()) writeFileSync(target, torn(before[n], after[n], chance));
    expect([outcome(2, { rows, file }), await badPagesOf(file)]).toEqual(["right", []]);
  }
});

test("[TRUST-12] another program may close the database of a killed process, or commit to one with a rollback journal", async () => {
  written(1);
  const file = join(directory, "killed.db");
  {
    using db = open();
    fill(db, 2);
    for (const suffix of ["", "-wal", "-sums"]) cpSync(path + suffix, file + suffix);
  }
  {
    using other = new Database(file);
    other.run("SELECT 1 FROM t");
  }
  expect(outcome(2, { file })).toBe("right");

  for (const suffix of ["", "-sums"]) rmSync(path + suffix);
  const earlier = written(1, "rollback");
  using reader = open("rollback");
  requireIntactPages(reader);
  {
    using other = new Database(path);
    fill(other, 2);
  }
  requireIntactPages(reader);
  expect(outcome(2, { journaling: "rollback" })).toBe("right");
  // A lost write of the first page takes the counter of transactions back.
  writeFileSync(path, earlier.subarray(0, PAGE_BYTES), { flag: "r+" });
  expect(outcome(2, { journaling: "rollback" })).toBe(CORRUPT.code);
});

test("the steps without sums cover exactly the pages that lack one", async () => {
  const pages = written(1).length / PAGE_BYTES;
  expect([stepsWithoutSums(path), stepsWithoutSums(`${path}-absent`)]).toEqual([[], []]);
  const sums = readFileSync(sumsPath(path));
  for (const page of [3, 2 + STEP_PAGES, 3 + STEP_PAGES, pages]) sums.fill(0, page * ENTRY_BYTES, (page + 1) * ENTRY_BYTES);
  writeFileSync(sumsPath(path), sums);
  expect(stepsWithoutSums(path)).toEqual([3, 3 + STEP_PAGES, pages]);
  rmSync(sumsPath(path));
  expect(stepsWithoutSums(path)).toHaveLength(Math.ceil(pages / STEP_PAGES));
});

test("closing does not leave the file to the garbage collector", () => {
  const db = open();
  fill(db, 1);
  db.prepare("SELECT row FROM t").iterate().next();
  db.close();
  expect(statSync(`${path}-wal`, { throwIfNoEntry: false })).toBeUndefined();
  Bun.gc(true);
});
