import { Database } from "bun:sqlite";
import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ensureCluster } from "#common/pki/cluster.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { NodeDatabase } from "#node/datadir/node-database.ts";
import { SqliteEngine } from "#node/metadata/sqlite/engine.ts";
import { corruptionOfCopy } from "#node/metadata/sqlite/scrub.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { mergeDisks } from "./merge-disks.ts";

const root = mkdtempSync(join(tmpdir(), "kiseki-merge-"));
afterAll(() => rmSync(root, { recursive: true }));

const shardOf = ({ tenants }: DataDirectory): string => join(tenants, "t/namespaces/default/shard.db");

test("[BACKUP-9] of two disks with the same changes, a recovery takes the intact copy", async () => {
  const [intact, corrupt, ...targets] = ["intact", "corrupt", "first", "second"].map((name) => new DataDirectory(join(root, name)));
  intact.prepare();
  new NodeDatabase(intact.database).close();
  await ensureCluster(intact.pki, "localhost");
  const engine = new SqliteEngine(intact.tenants);
  const puts = [{ key: inodeKey(2), link: 0, chunks: [], value: Buffer.from("attributes") }];
  await (await engine.open("t", "default")).commit({ session: new Uint8Array(16), delta: makeDelta(1, { puts }) });
  await engine.close();
  cpSync(intact.path, corrupt.path, { recursive: true });
  {
    removeSums(shardOf(corrupt));
    using db = new Database(shardOf(corrupt));
    db.run("UPDATE records SET crc = crc + 1");
  }
  expect(await corruptionOfCopy(shardOf(corrupt))).toEndWith("(inode 2)");

  const disks = [corrupt, intact].map((directory) => ({ directory, seen: null, catalog: null }));
  for (const to of targets) {
    to.prepare();
    expect(await mergeDisks(disks.reverse(), to, new AbortController().signal)).toEqual([]);
    expect(await corruptionOfCopy(shardOf(to))).toBeNull();
  }
});
