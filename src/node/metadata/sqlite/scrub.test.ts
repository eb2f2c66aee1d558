import { Database } from "bun:sqlite";
import { afterAll, beforeAll, expect, test } from "bun:test";
import { copyFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { copySums } from "#common/sqlite/database-files.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { makeDelta } from "../testing/deltas.ts";
import { corruptionOfCopy } from "./scrub.ts";
import { SqliteShard } from "./shard.ts";

const PAGE_BYTES = 4_096;
/** These records are enough for several steps of each table. */
const RECORDS = 500;
const CHUNKS_OF_RECORD = 10;

const directory = mkdtempSync(join(tmpdir(), "kiseki-scrub-"));
const [original, copy] = [join(directory, "shard.db"), join(directory, "copy.db")];
afterAll(() => rmSync(directory, { recursive: true }));

beforeAll(async () => {
  const shard = new SqliteShard(original);
  const puts = Array.from({ length: RECORDS }, (_, i) => ({
    key: inodeKey(2 + i),
    link: 0,
    chunks: Array.from({ length: CHUNKS_OF_RECORD }, (_, j) => Bun.SHA256.hash(`${i} ${j}`) as Uint8Array),
    value: Buffer.from("attributes"),
  }));
  await shard.commit({ session: new Uint8Array(16), delta: makeDelta(1, { puts }) });
  await shard.close();
});

test("[CHECK-2] an intact shard passes", async () => {
  expect(await corruptionOfCopy(original)).toBeNull();
});

test.each(["value = x'00'", "value = 7", "version = version + 1", "link = 1", "chunks = substr(chunks, 2)"])(
  "[CHECK-2] the last record is found corrupt after %s",
  async (change) => {
    copyFileSync(original, copy);
    removeSums(copy);
    {
      using db = new Database(copy);
      db.run(`UPDATE records SET ${change} WHERE rowid = ${RECORDS}`);
    }
    expect(await corruptionOfCopy(copy)).toEndWith(`(inode ${RECORDS + 1})`);
  },
);

test.each(["records", "sqlite_autoindex_records_1", "counters", "chunk_refs"])(
  "[CHECK-2] a malformed page of %s is found",
  async (name) => {
    let page: number;
    {
      using db = new Database(original);
      page = db.query<{ rootpage: number }, [string]>("SELECT rootpage FROM sqlite_schema WHERE name = ?").get(name)?.rootpage ?? 0;
    }
    await copySums(original, copy);
    writeFileSync(copy, readFileSync(original).fill(0xff, (page - 1) * PAGE_BYTES, page * PAGE_BYTES));
    expect(await corruptionOfCopy(copy)).toMatchObject({ code: "damaged" });
  },
);
