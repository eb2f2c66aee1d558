/** Full backups of corrupt keys and databases. */
import { Database } from "bun:sqlite";
import { afterEach, beforeEach, expect, test } from "bun:test";
import { cpSync, existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { withPageSums } from "#common/sqlite/checked-database.ts";
import { badPagesOf } from "#common/sqlite/database-files.ts";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { PAGE_BYTES } from "#ffi/sqlite/page-hooks.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { IS_LONG } from "#test/support/long.ts";
import { createBackup, directorySource } from "./create-backup.ts";
import { DirectoryStore } from "./directory-store.ts";
import { restoreBackup } from "./restore.ts";

const SHARD = "tenants/t/namespaces/default/shard.db";
const JOB = { stop: new AbortController().signal, onProgress: () => undefined };

let root: string;
let data: string;
let node: TestNode;

const newKey = (): Uint8Array => crypto.getRandomValues(new Uint8Array(48));
const points = (): string[] => readdirSync(join(root, "backup", "points")).sort();
const manifest = (name: string) => JSON.parse(readFileSync(join(root, "backup", "points", name, "backup.json"), "utf8"));
const sumsIn = (name: string): string[] => manifest(name).files.flatMap(({ path }) => (path.endsWith("-sums") ? [path] : []));

async function store(tenant: string, chunk: number): Promise<void> {
  const [client, id] = [await node.client(tenant), new Uint8Array(32).fill(chunk)];
  await client.call("chunkPut", { id }, { body: [new Uint8Array(100)] });
  const puts = [{ key: regionKey(chunk + 10, 0), link: 0, chunks: [id], value: new Uint8Array(1) }];
  await client.call("commit", { ns: "default", delta: makeDelta(1, { puts, durable: true }) });
  await client.close();
}

async function backUp(options = {}, dataDir = data) {
  const lines: string[] = [];
  const place = { store: new DirectoryStore(join(root, "backup")), workDirectory: join(root, "backup", "work") };
  const job = { ...JOB, ...place, source: directorySource(dataDir), version: "test", keep: 1, force: false, verify: false };
  return { ...(await createBackup({ ...job, onCorruption: (line) => lines.push(line), ...options })), lines };
}

async function restore(point: string, selection?: { tenant: string; namespace: string }): Promise<string> {
  const dataDir = join(root, "restored");
  await restoreBackup({
    ...JOB,
    store: new DirectoryStore(join(root, "backup")),
    dataDir,
    point,
    selection,
    onCorruption: () => undefined,
  });
  return dataDir;
}

/** Changes a stopped node's keys as a fault does that no sum reveals. */
function changeKeys(sql: string): void {
  removeSums(join(data, "node.db"));
  using db = new Database(join(data, "node.db"));
  db.run(sql);
}

function zeroPage(path: string, page: number): void {
  writeFileSync(path, readFileSync(path).fill(0, (page - 1) * PAGE_BYTES, page * PAGE_BYTES));
}

beforeEach(async () => {
  root = mkdtempSync(join(tmpdir(), "kiseki-backup-"));
  data = join(root, "data");
  node = await TestNode.start({ dataDir: data });
  await store("t", 1);
  await store("other", 2);
  node.node.storage.database.addKey("t", 1, newKey());
});

afterEach(async () => {
  await node.node.stop();
  rmSync(root, { recursive: true });
});

test("[BACKUP-17] a changed key fails the backup, and with --force the last backup of the former key stays", async () => {
  const good = await backUp();
  await node.node.stop();
  changeKeys("UPDATE keys SET wrapped = zeroblob(48)");
  await expect(backUp()).rejects.toThrow(`tenant t: the key of epoch 1 has changed since backup ${good.name}`);
  expect(points()).toEqual([good.name]);
  expect((await backUp({ force: true })).lines).toEqual([expect.stringContaining(`points/${good.name}`)]);
  const later = await backUp();
  expect(points()).toEqual([good.name, later.name]);
});

test("[BACKUP-17] backups of an earlier release do not hide a key that changed before them", async () => {
  const asEarlier = ({ name }): void =>
    writeFileSync(join(root, "backup", "points", name, "backup.json"), JSON.stringify({ ...manifest(name), formerKeys: undefined }));
  const good = await backUp();
  await node.node.stop();
  changeKeys("DELETE FROM keys");
  for (const backup of [good, await backUp({ force: true })]) asEarlier(backup);
  await expect(backUp()).rejects.toThrow(`tenant t: the key of epoch 1 is missing since backup ${good.name}`);
});

test("[BACKUP-17] backups continue after a rotation, the restore of an earlier backup, another rotation and a shred", async () => {
  const first = await backUp();
  node.node.storage.database.addKey("t", 2, newKey());
  const rotated = await backUp({ keep: 2 });
  expect(sumsIn(rotated.name)).toEqual([]);
  await node.node.stop();
  data = await restore(first.name);
  const unstarted = await backUp({ keep: 3 });
  rmSync(join(root, "backup", "points", unstarted.name), { recursive: true });
  node = await TestNode.start({ dataDir: data });
  node.node.storage.database.addKey("t", 2, newKey());
  expect(await backUp()).toMatchObject({ kept: 1, lines: [] });
  node.node.storage.database.shred("t");
  expect(await backUp()).toMatchObject({ kept: 1, lines: [] });
});

/** Restores a backup from before the tenant "late", whose key is in a later backup. */
async function restoreWithoutTenant(): Promise<void> {
  const first = await backUp();
  await store("late", 3);
  node.node.storage.database.addKey("late", 1, newKey());
  await backUp({ keep: 2 });
  await node.node.stop();
  data = await restore(first.name);
  node = await TestNode.start({ dataDir: data });
}

test("[BACKUP-17] after a restore, a tenant may be created again, but a flipped bit in another key fails the backup", async () => {
  await restoreWithoutTenant();
  await store("late", 4);
  node.node.storage.database.addKey("late", 1, newKey());
  const key = node.node.storage.database.keys("t")[0].wrapped;
  await node.node.stop();
  changeKeys(`UPDATE keys SET wrapped = x'${key.with(20, key[20] ^ 1).toHex()}' WHERE tenant = 't'`);
  await expect(backUp()).rejects.toThrow("tenant t: the key of epoch 1 has changed");
  changeKeys(`UPDATE keys SET wrapped = x'${key.toHex()}' WHERE tenant = 't'`);
  expect(await backUp()).toMatchObject({ kept: 1, lines: [] });
});

test("[BACKUP-17] a cluster's backup accepts another first key, but keeps the last backup of the former one", async () => {
  await restoreWithoutTenant();
  const former = points().at(-1);
  await store("late", 4);
  node.node.storage.database.addKey("late", 1, newKey());
  const source = { ...directorySource(data), isOfCluster: true };
  expect((await backUp({ source })).lines).toEqual([expect.stringContaining(`points/${former}`)]);
  const later = await backUp({ source });
  expect([later.lines, points()]).toEqual([[], [former, later.name]]);
});

test("[BACKUP-17] after a restore, a tenant that is created again needs no client before the next backup", async () => {
  await restoreWithoutTenant();
  await expect(backUp()).rejects.toThrow("tenant late is in backup");
  await node.identity("late");
  expect(await backUp()).toMatchObject({ kept: 1, lines: [] });
});

test("[BACKUP-17] after a restore, a tenant may lack its first key only while it has no records", async () => {
  await restoreWithoutTenant();
  await (await node.client("late")).close();
  const keyless = await backUp({ keep: 3 });
  expect([keyless.lines, manifest(keyless.name).tenants]).toEqual([[], expect.arrayContaining(["late"])]);
  rmSync(join(root, "backup", "points", keyless.name), { recursive: true });
  await store("late", 4);
  await expect(backUp()).rejects.toThrow("tenant late: the key of epoch 1 is missing");
});

test("[BACKUP-18, BACKUP-19] a bad page is reported and stays bad after a restore, and the last intact backup stays", async () => {
  const good = await backUp();
  await store("t", 3);
  await node.node.stop();
  zeroPage(join(data, SHARD), 3);
  await backUp();
  const { name, lines } = await backUp();
  expect(lines.at(-1)).toMatch(/^tenant t: namespace default: .*shard.db is corrupt.*kiseki serve --repair/);
  expect([points(), sumsIn(good.name), sumsIn(name)]).toEqual([[good.name, name], [], [`${SHARD}-sums`]]);
  const restored = await restore(name, { tenant: "t", namespace: "default" });
  expect(await badPagesOf(join(restored, SHARD))).toEqual([3]);
  expect(readdirSync(join(restored, "tenants/t/chunks")).sort()).toEqual(["01", "03"]);
});

test("[BACKUP-19] a bad page of grants.db is reported", async () => {
  await node.node.stop();
  const path = join(data, "pki", "grants.db");
  {
    using db = withPageSums(new Database(path), path, "rollback");
    db.run("CREATE TABLE grants(name TEXT PRIMARY KEY); INSERT INTO grants VALUES('x')");
  }
  expect(sumsIn((await backUp()).name)).toEqual([]);
  zeroPage(path, 2);
  const { name, lines, damages } = await backUp();
  expect([damages, sumsIn(name)]).toEqual([1, ["pki/grants.db-sums"]]);
  expect(lines).toEqual([expect.stringMatching(/^pki\/grants.db: page 2 fails its checksum; .*kiseki serve --repair/)]);
});

const ALL_CASES = ["killed", "closed"].flatMap((state) =>
  ["running", "stopped"].flatMap((how) => ["with", "without"].map((sums) => [state, how, sums])),
);
const CASES = ALL_CASES.slice(0, IS_LONG ? undefined : 1);

test.each(CASES)(
  "[BACKUP-19] no bad page of a %s database stops the backup of a %s node, %s sums",
  async (state, how, sums) => {
    await node.restart();
    await store("t", 3);
    if (state === "closed") await node.node.stop();
    // The files of a running node are those that a kill leaves: a WAL, and a journal that the database lacks.
    const original = join(root, "original");
    cpSync(data, original, { recursive: true, filter: (path) => statSync(path).isSocket() === false });
    await node.node.stop();
    expect(existsSync(join(original, `${SHARD}-wal`))).toBe(state === "killed");
    const pages = IS_LONG ? Array.from({ length: statSync(join(original, SHARD)).size / PAGE_BYTES }, (_, i) => i + 1) : [4];
    for (const page of pages) {
      for (const path of [data, join(root, "backup")]) rmSync(path, { recursive: true, force: true });
      cpSync(original, data, { recursive: true });
      zeroPage(join(data, SHARD), page);
      if (sums === "without") removeSums(join(data, SHARD));
      if (how === "running") node = await TestNode.start({ dataDir: data });
      const { namespaces, chunks, lines } = await backUp();
      await node.node.stop();
      expect({ page, namespaces, chunks }).toEqual({ page, namespaces: 2, chunks: 3 });
      // The WAL may have a newer version of the page.
      if (state === "closed" && sums === "with") expect(lines).not.toEqual([]);
      for (const line of lines) expect(line).toStartWith("tenant t: namespace default: ");
    }
  },
  300_000,
);
