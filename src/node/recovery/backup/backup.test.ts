/** Backup and restore must not harm the machine that they run on. */

import { afterEach, expect, test } from "bun:test";
import { existsSync, mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { TestNode } from "#node/testing/node.ts";
import { DirectoryStore } from "./directory-store.ts";
import { holdSnapshot } from "./hold-snapshot.ts";
import { restoreBackup } from "./restore.ts";

const directories: string[] = [];
afterEach(() => {
  for (const directory of directories.splice(0)) rmSync(directory, { recursive: true, force: true });
});

test("a killed backup's leftovers, including wrapped keys, are deleted at start and when a tenant is shredded", async () => {
  const node = await TestNode.start();
  const { backupWork } = new DataDirectory(node.dataDir);
  const leave = (): void => {
    mkdirSync(join(backupWork, "tenants"), { recursive: true });
    writeFileSync(join(backupWork, "node.db"), "keys");
  };
  leave();
  await node.restart();
  expect(existsSync(backupWork)).toBeFalse();
  leave();
  const client = await node.client("t");
  await client.call("keyShred", {});
  expect(existsSync(backupWork)).toBeFalse();
  await node.stop();
});

test("[BACKUP-1] a backup that takes its snapshot again waits until the node has released the first", async () => {
  const node = await TestNode.start();
  const directory = new DataDirectory(node.dataDir);
  const first = await holdSnapshot(directory);
  const retry = holdSnapshot(directory, true);
  await expect(holdSnapshot(directory)).rejects.toThrow("another backup");
  await first[Symbol.asyncDispose]();
  await using second = await retry;
  expect(await second.copied()).toBeTrue();
  await node.stop();
});

test.each([
  { tenants: [], files: [{ path: "../outside", sha256: "" }] },
  { tenants: [], files: [{ path: "/outside", sha256: "" }] },
  { tenants: ["../../outside"], files: [] },
])("a backup that names files outside of the data directory is refused: %j", async (names) => {
  const directory = mkdtempSync(join(tmpdir(), "kiseki-restore-"));
  directories.push(directory);
  const backups = join(directory, "backups");
  mkdirSync(join(backups, "points", "2026"), { recursive: true });
  writeFileSync(join(backups, "points", "outside"), "x");
  const counts = { namespaces: 0, chunks: 0, damages: 0 };
  const point = { format: 1, madeAt: new Date().toISOString(), version: "1", cluster: "c", ...counts, ...names };
  writeFileSync(join(backups, "points", "2026", "backup.json"), JSON.stringify(point));
  const restoring = restoreBackup({
    store: new DirectoryStore(backups),
    dataDir: join(directory, "data"),
    point: null,
    stop: new AbortController().signal,
    onProgress: () => undefined,
    onCorruption: () => undefined,
  });
  await expect(restoring).rejects.toThrow("corrupt");
  expect(existsSync(join(directory, "outside"))).toBeFalse();
  expect(existsSync(join(directory, "data"))).toBeFalse();
});
