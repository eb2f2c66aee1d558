/** Stores and backups in, above and beside each other, in directories and in a bucket. */
import { afterAll, describe, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { s3Error } from "#test/support/stores/memory-bucket.ts";
import { bucketClient } from "#test/support/stores/s3-buckets.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "#test/support/stores/scripted-s3.ts";
import { directoryPlace } from "./place.ts";
import { prefixPlace } from "./prefix-place.ts";
import { requireFreeForBackup, requireFreeForStore } from "./rules.ts";

const ROOT = mkdtempSync(join(tmpdir(), "kiseki-nesting-"));
const s3 = new ScriptedS3();
afterAll(() => {
  rmSync(ROOT, { recursive: true });
  s3[Symbol.dispose]();
});

const backupAt = (path: string): string[] => [`${path}/points/2026-01-02T03-04-05.678Z/backup.json`, `${path}/chunks/t/ab/chunk`];
const storeAt = (path: string): string[] => [`${path}/kiseki.json`, `${path}/_kiseki/claim`];

function inDirectory(...files: string[]) {
  const root = mkdtempSync(join(ROOT, "tree-"));
  for (const file of files) {
    mkdirSync(dirname(join(root, file)), { recursive: true });
    writeFileSync(join(root, file), "");
  }
  return (path: string) => directoryPlace(join(root, path));
}

function inBucket(...keys: string[]) {
  s3.rule = () => undefined;
  s3.bucket.objects.clear();
  for (const key of keys) s3.bucket.objects.set(key, { bytes: Buffer.from("{}"), modified: new Date() });
  return (path: string) => prefixPlace(bucketClient({ endpoint: s3.endpoint, environment: SCRIPTED_KEYS }, "bucket"), `${path}/`);
}

describe.each([
  ["directories", inDirectory],
  ["a bucket", inBucket],
])("[BACKUP-14] in %s", (_, create) => {
  test.each(["chunks", "chunks/ab", "chunks/a/deep/one", "points", "points/live"])(
    "nothing else may lie in a backup's %s",
    async (path) => {
      await expect(requireFreeForBackup(create(...storeAt(`site/${path}`))("site"))).rejects.toThrow("which holds the chunk store");
      await expect(requireFreeForBackup(create(...backupAt(`site/${path}`))("site"))).rejects.toThrow("which holds the backups");
      const inner = create(...backupAt("site"))(`site/${path}`);
      for (const check of [requireFreeForStore, requireFreeForBackup]) await expect(check(inner)).rejects.toThrow("inside the backup");
    },
  );

  test.each(["site", "site/a/b"])("a new backup or store at %s is refused if the other kind has site", async (path) => {
    await expect(requireFreeForBackup(create(...storeAt("site"))(path))).rejects.toThrow("inside the chunk store");
    await expect(requireFreeForStore(create(...backupAt("site"))(path))).rejects.toThrow("inside the backup");
  });

  test("neighbours that cannot harm each other are accepted", async () => {
    const at = create(...backupAt("site"), ...storeAt("site/live"), ...storeAt("site/chunks2"));
    for (const path of ["site", "site/weekly"]) await expect(requireFreeForBackup(at(path))).resolves.toBeUndefined();
    await expect(requireFreeForStore(at("site2"))).resolves.toBeUndefined();
  });
});

test("a bucket keeps the nested stores and backups of earlier releases, and needs no access above the prefix", async () => {
  const at = inBucket(...storeAt("site"), ...backupAt("site/backup"));
  await expect(requireFreeForBackup(at("site/backup"))).resolves.toBeUndefined();
  await expect(requireFreeForStore(at("site/tenant"))).resolves.toBeUndefined();
  s3.rule = ({ keys, query }) => ((query.get("prefix") ?? keys[0]).startsWith("own/place/") ? undefined : s3Error(403, "AccessDenied"));
  for (const check of [requireFreeForStore, requireFreeForBackup]) await expect(check(at("own/place"))).resolves.toBeUndefined();
  await expect(requireFreeForBackup(at("own"))).rejects.toThrow("AccessDenied");
});

test("[BACKUP-14] links are followed, and a killed backup's copy of the metadata is no data directory", async () => {
  const copy = ["site/work/node.db", "site/work/tenants/t"];
  await expect(requireFreeForBackup(inDirectory(...copy, "site/work/audit.log")("site"))).rejects.toThrow("holds the data directory");
  const at = inDirectory(...copy, ...storeAt("shared"));
  await expect(requireFreeForBackup(at("site"))).resolves.toBeUndefined();
  symlinkSync(at("shared").name, at("site/chunks").name);
  await expect(requireFreeForBackup(at("site"))).rejects.toThrow("holds the chunk store");
  await expect(requireFreeForStore(at("site/chunks/second"))).rejects.toThrow("inside the chunk store");
});
