import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { badPagesOf } from "#common/sqlite/database-files.ts";
import { openShardDatabase } from "../tables/database.ts";
import { hasWal } from "./wal.ts";

const ROWS = 8_000;

/** It exits as soon as the Worker has written its first pages. */
const PROGRAM = `
  import { statSync } from "node:fs";
  import { openShardDatabase } from "${import.meta.dir}/../tables/database.ts";
  import { BackgroundCheckpoint } from "${import.meta.dir}/checkpointer.ts";
  const path = process.argv[1];
  const db = openShardDatabase(path, true);
  db.run("CREATE TABLE t AS WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n LIMIT ${ROWS}) SELECT zeroblob(3000) FROM n");
  const { size } = statSync(path);
  new BackgroundCheckpoint(path);
  while (statSync(path).size === size) await new Promise(setImmediate);
  process.exit(0);
`;

test("a process that exits during a checkpoint lets it finish, and loses no page", async () => {
  using removed = new DisposableStack();
  const directory = removed.adopt(mkdtempSync(join(tmpdir(), "kiseki-exit-")), (path) => rmSync(path, { recursive: true }));
  const path = join(directory, "shard.db");
  expect(await Bun.spawn([process.execPath, "-e", PROGRAM, path], { stderr: "inherit" }).exited).toBe(0);
  expect(hasWal(path)).toBe(false);
  {
    using db = openShardDatabase(path);
    expect(db.query("SELECT count(*) AS count FROM t").get()).toEqual({ count: ROWS });
  }
  expect(await badPagesOf(path)).toEqual([]);
});
