import { afterEach, beforeEach, expect, mock, spyOn, test } from "bun:test";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { NodeError } from "#common/protocol/errors.ts";
import { addSums, copySums } from "#common/sqlite/database-files.ts";
import { removeSums, sumsOf, sumsPath } from "#common/sqlite/page-sums.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { createHistoryTables } from "#node/metadata/history/tables.ts";
import * as scrub from "#node/metadata/sqlite/scrub.ts";
import { emptyShardFile, openShardDatabase, recordCrc } from "#node/metadata/tables/database.ts";
import { CopyChecks } from "./copy-checks.ts";

const ROWS = 2_000;
const SHARD = {};
/** The first bytes of pages. */
const [OVERFLOW, INDEX_LEAF, TABLE_LEAF] = [0, 10, 13];
const CELL_COUNT_AT = 4;
let directory: string;
let live: string;
let checks: CopyChecks;
let fullChecks: ReturnType<typeof spyOn>;

const keyOf = (row: number): Buffer => Buffer.from(`key ${row};`);

/** Rows whose number ends in 00 have overflow pages. */
function put(rows: readonly number[], word: string, table = "records"): void {
  using db = openShardDatabase(live);
  db.transaction(() => {
    for (const row of rows) {
      const value = Buffer.concat([Buffer.alloc(row % 100 === 0 ? 9_000 : 100, 1), Buffer.from(`${word} ${row};`)]);
      const columns = [keyOf(row), recordCrc(keyOf(row), 1, 0, value), value];
      if (table === "history") db.run("INSERT INTO history(key, crc, value, version, link, died) VALUES(?, ?, ?, 1, 0, 2)", columns);
      else db.run("INSERT OR REPLACE INTO records(key, crc, value, version, link) VALUES(?, ?, ?, 1, 0)", columns);
    }
  })();
}

async function check(isSuspect = false) {
  const copy = join(directory, "copy");
  copyFileSync(live, copy);
  await copySums(live, copy);
  return await checks.corruptionOf(SHARD, copy, isSuspect);
}

/** Changes the file. With `hasSums` the fault is one in memory or in the WAL, so the sums match it. */
function corrupt(change: (content: Buffer) => void, hasSums: boolean): void {
  const content = readFileSync(live);
  change(content);
  writeFileSync(live, content);
  if (hasSums) writeFileSync(sumsPath(live), sumsOf(content));
}

const pageStart = (at: number): number => at - (at % PAGE_BYTES);

/** The offset of `text` in a page of this type. An interior page may have the remains of a row. */
function find(content: Buffer, text: string, type: number): number {
  let at = content.indexOf(text);
  while (at >= 0 && content[pageStart(at)] !== type) at = content.indexOf(text, at + 1);
  expect(at).toBePositive();
  return at;
}

const flip =
  (text: string, type = TABLE_LEAF, place = (at: number) => at) =>
  (content: Buffer): void => {
    content[place(find(content, text, type))] ^= 1;
  };

function zeroLeaf(content: Buffer): void {
  const start = pageStart(find(content, "old 8;", TABLE_LEAF));
  content.fill(0, start, start + PAGE_BYTES);
}

beforeEach(async () => {
  directory = mkdtempSync(join(tmpdir(), "kiseki-copies-"));
  live = join(directory, "shard.db");
  writeFileSync(live, emptyShardFile({}));
  await addSums(live);
  {
    using db = openShardDatabase(live);
    createHistoryTables(db);
  }
  put([...Array(ROWS).keys()], "old");
  checks = new CopyChecks();
  fullChecks = spyOn(scrub, "corruptionOfCopy");
  expect(await check()).toBeNull();
  put([7, 300, ROWS + 1], "new");
  put([7], "kept", "history");
});

afterEach(() => {
  mock.restore();
  rmSync(directory, { recursive: true });
});

test("all records of a later copy are read only without its sums, or if the shard is suspect", async () => {
  const counts: number[] = [];
  const count = async (isSuspect = false): Promise<void> => {
    expect(await check(isSuspect)).toBeNull();
    counts.push(fullChecks.mock.calls.length);
  };
  await count();
  await count(true);
  await count();
  removeSums(live);
  await count();
  expect(counts).toEqual([1, 2, 2, 3]);
});

test.each([
  ["an unchanged page on the disk", flip("old 1501;"), false],
  ["a changed page on the disk", flip("new 7;"), false],
  ["a new record in memory", flip("new 7;"), true],
  ["a new record's overflow page in memory", flip("new 300;", OVERFLOW), true],
  ["the neighbour of a changed record in memory", flip("old 8;"), true],
  ["a snapshot's record in memory", flip("kept 7;"), true],
  ["a new record's index entry in memory", flip(`key ${ROWS + 1};`, INDEX_LEAF), true],
  ["an old record's index entry in memory", flip("key 1501;", INDEX_LEAF), true],
  ["the count of an index page's entries in memory", flip("key 1501;", INDEX_LEAF, (at) => pageStart(at) + CELL_COUNT_AT), true],
  ["an old record's overflow page that is moved in memory", flip("old 1500;", OVERFLOW), true],
  ["a page's type in memory", flip("old 8;", TABLE_LEAF, pageStart), true],
  ["a whole page in memory", zeroLeaf, true],
])("[BACKUP-20] a later copy is corrupt after a fault in %s", async (_, change, hasSums) => {
  corrupt(change, hasSums);
  for (const found of [await check(), await check()]) expect(typeof found === "string" || found instanceof NodeError).toBeTrue();
});
