/** Corruption keeps the last good metadata backup, and its chunks. */

import { Database } from "bun:sqlite";
import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseChunksPlace } from "#common/config/chunks-place.ts";
import { readCluster } from "#common/pki/cluster.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { longTest } from "#test/support/long.ts";
import { chunkOfKey } from "#test/support/stores/memory-bucket.ts";
import { SCRIPTED_CHUNKS, ScriptedS3 } from "#test/support/stores/scripted-s3.ts";
import { MetadataObjects } from "./metadata-objects.ts";
import { buildDirectory, restoreMetadata } from "./restore-metadata.ts";

const GC = { dryRun: false, force: false, takeStore: false, tenant: null };
const SHARD = "tenants/t/namespaces/default/shard.db";
const KEY = new Uint8Array(48).fill(7);

let s3: ScriptedS3;
let node: TestNode;
let root: string;
let good: Awaited<ReturnType<typeof backup>>;

const chunks = (): string => s3.bucket.chunkKeys.map((key) => chunkOfKey(key)[1]).join("");
const heldBack = (): string[] => node.node.maintenance.protection.problems.filter((problem) => problem.includes("held back"));
const backup = () => new MetadataObjects(node.node.storage.safeguards.records, readCluster(join(node.dataDir, "pki")).ca.key).tenant("t");

/** Makes the chunk with this number the content of a file. */
async function store(ino: number, chunk: number, valueBytes = 1): Promise<void> {
  const [client, id] = [await node.client("t"), new Uint8Array(32).fill(chunk)];
  await client.call("chunkPut", { id }, { body: [new Uint8Array(100)] });
  const puts = [{ key: regionKey(ino, 0), link: 0, chunks: [id], value: new Uint8Array(valueBytes) }];
  await client.call("commit", { ns: "default", delta: makeDelta(1, { puts, durable: true }) });
  await client.close();
}

/** Changes a file of the stopped node as a fault does that no sum reveals. */
async function change(file: string, sql: string): Promise<void> {
  await node.node.stop();
  removeSums(join(node.dataDir, file));
  using db = new Database(join(node.dataDir, file));
  db.run(sql);
}

/** Zeroes the first page of the stopped node's index of records, in a namespace that has changed since its backup. */
async function zeroIndexPage(): Promise<void> {
  await node.node.stop();
  const path = join(node.dataDir, SHARD);
  const db = new Database(path);
  const { rootpage } = db.query("SELECT rootpage FROM sqlite_master WHERE name = 'sqlite_autoindex_records_1'").get();
  db.run("UPDATE meta SET value = value + 1 WHERE name = 'lastSeq'");
  db.close();
  removeSums(path);
  writeFileSync(path, readFileSync(path).fill(0, (rootpage - 1) * PAGE_BYTES, rootpage * PAGE_BYTES));
}

beforeEach(async () => {
  [s3, root] = [new ScriptedS3(), mkdtempSync(join(tmpdir(), "kiseki-held-"))];
  const credentials = join(root, "credentials");
  writeFileSync(credentials, "[default]\naws_access_key_id = key\naws_secret_access_key = secret\n", { mode: 0o600 });
  const place = { place: parseChunksPlace(SCRIPTED_CHUNKS), endpoint: s3.endpoint, region: "us-east-1", credentials };
  node = await TestNode.start({ gcGraceMs: 20, metadataBackupIntervalMs: 100, chunks: place, dataDir: join(root, "data") });
  await store(10, 1);
  await store(11, 2);
  node.node.storage.database.addKey("t", 1, KEY);
  const { seq } = await (await node.node.tenant("t")).namespace("default").shard.state();
  await until(async () => {
    good = await backup();
    return good?.keys.length === 1 && good.namespaces[0]?.version.endsWith(` ${seq}`);
  });
});

afterEach(async () => {
  await node.node.stop();
  s3[Symbol.dispose]();
  rmSync(root, { recursive: true });
});

test("[BACKUP-20] a corrupt record keeps the last intact copy and its chunks across a restart, until the record is gone", async () => {
  await change(SHARD, `UPDATE records SET crc = crc + 1 WHERE key = x'${regionKey(10, 0).toHex()}'`);
  await node.restart();
  await store(12, 3);
  await until(() => heldBack().length > 0);
  expect(heldBack()).toEqual([expect.stringContaining("t/default")]);
  expect(node.node.maintenance.protection.corruptNamespaces).toBe(1);
  const { madeAtMs } = await backup();
  await store(11, 4);
  await node.restart();
  await until(async () => (await node.node.maintenance.protection.gc({ ...GC, dryRun: true }))[0].report.freedChunks === 1);
  await node.node.maintenance.protection.gc(GC);
  expect([chunks(), await backup()]).toMatchObject(["1234", { namespaces: good.namespaces, madeAtMs }]);
  await store(10, 5);
  await until(() => heldBack().length === 0 && chunks() === "345");
  expect((await backup()).namespaces).not.toEqual(good.namespaces);
});

test("[BACKUP-20, BACKUP-10] a bad page without a sum keeps the last copy, which a shred removes", async () => {
  await zeroIndexPage();
  await node.restart();
  await until(() => heldBack().length > 0);
  expect((await backup()).namespaces).toEqual(good.namespaces);
  await (await node.client("t")).call("keyShred", {});
  expect(await backup()).toMatchObject({ isShredded: true, keys: [], namespaces: [] });
  await until(() => ![...s3.bucket.objects.keys()].some((key) => key.includes("/copy-")));
  await until(() => !readdirSync(node.dataDir).some((name) => name.startsWith("metadata-copy")));
});

test("[BACKUP-20] a changed key does not replace the stored one", async () => {
  await change("node.db", "UPDATE keys SET wrapped = zeroblob(48)");
  await node.restart();
  await until(() => heldBack().length > 0);
  expect(heldBack()).toEqual([expect.stringContaining("tenant t: the key of epoch 1 has changed")]);
  expect(await backup()).toMatchObject({ keys: [{ epoch: 1, wrapped: KEY.toBase64() }], namespaces: good.namespaces });
});

test("[BACKUP-17, BACKUP-20] another first key replaces the stored one only after a restore", async () => {
  const key = new Uint8Array(48).fill(9);
  await change("node.db", `UPDATE keys SET wrapped = x'${key.toHex()}'`);
  await node.restart();
  await until(() => heldBack().length > 0);
  await node.node.stop();
  writeFileSync(new DataDirectory(node.dataDir).restored, "");
  await node.restart();
  await node.node.maintenance.protection.gc({ ...GC, takeStore: true });
  await until(async () => (await backup()).keys[0].wrapped === key.toBase64());
  expect(heldBack()).toEqual([]);
});

longTest("[BACKUP-20] without an earlier copy, a corrupt record is backed up, and a large database with a bad page is not", async () => {
  const forgetBackup = (): void => {
    for (const key of [...s3.bucket.objects.keys()]) if (key.endsWith("/tenant-t")) s3.bucket.objects.delete(key);
  };
  for (let ino = 20; ino < 60; ino++) await store(ino, 1, 30_000);
  await change(SHARD, `UPDATE records SET crc = crc + 1 WHERE key = x'${regionKey(10, 0).toHex()}'`);
  forgetBackup();
  await node.restart();
  await until(async () => (await backup())?.namespaces[0]?.hasCorruptRecord === true);
  expect(heldBack()).toEqual([]);
  await zeroIndexPage();
  forgetBackup();
  await node.restart();
  await until(() => heldBack().length > 0);
  expect((await backup()).namespaces).toEqual([]);
  const target = new DataDirectory(join(root, "restored"));
  const [{ records }, authority] = [node.node.storage.safeguards, readCluster(join(node.dataDir, "pki"))];
  const { tenants } = await buildDirectory(target, () => restoreMetadata(records, authority, target, new AbortController().signal));
  expect(tenants).toMatchObject([{ tenant: "t", missing: ["default"] }]);
});
