/** The metadata backup during a shred, an outage of the store, and the corruption of a namespace. */
import { afterEach, expect, spyOn, test } from "bun:test";
import { mkdtempSync, readdirSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readCluster } from "#common/pki/cluster.ts";
import { GrantRecords } from "#common/pki/grant-records.ts";
import { RevokedList } from "#common/pki/revoked.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { regionKey } from "#common/protocol/model/record-keys.ts";
import { directoryRecords, RECORDS, type StoreRecords } from "#node/chunks/store-records.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { Findings } from "#node/health/findings.ts";
import { makeDelta } from "#node/metadata/testing/deltas.ts";
import { TestNode } from "#node/testing/node.ts";
import { until } from "#test/support/deadline.ts";
import { MetadataBackups } from "./metadata-backups.ts";
import { MetadataObjects } from "./metadata-objects.ts";

const cleanUps: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanUp of cleanUps.splice(0)) await cleanUp();
});

/** Backs up a tenant with one key. `beforePut` can delay or fail the store's writes. */
async function setUp(beforePut: (name: string) => Promise<void>) {
  const [node, root] = [await TestNode.start(), mkdtempSync(join(tmpdir(), "kiseki-store-"))];
  const { database } = node.node.storage;
  const directory = new DataDirectory(node.dataDir);
  const tenants = new Map([["t", await node.node.tenant("t")]]);
  database.addKey("t", 1, new Uint8Array(60).fill(7));
  const stored = directoryRecords(root);
  const records: StoreRecords = {
    ...stored,
    put: (name, content) => beforePut(name).then(() => stored.put(name, content)),
    delete: (name) => beforePut(name).then(() => stored.delete(name)),
  };
  const objects = new MetadataObjects(records, readCluster(directory.pki).ca.key);
  const nothing = async (): Promise<void> => undefined;
  const [permit, logger] = [
    { mayDelete: true, confirm: nothing },
    { info: nothing, warn: nothing, error: nothing },
  ];
  const grants = { revoked: new RevokedList(directory.pki), records: new GrantRecords(directory.pki), loaded: Promise.resolve() };
  const options = {
    objects,
    grants,
    directory,
    tenants,
    database,
    instance: database.instance,
    findings: new Findings(logger),
    permit,
    term: async () => 0,
    requireComplete: nothing,
    intervalMs: 20,
    logger,
  };
  const backups = new MetadataBackups(options);
  cleanUps.push(
    () => backups.stop(),
    () => node.stop(),
    () => rmSync(root, { recursive: true }),
  );
  backups.start();
  await until(async () => (await objects.tenant("t"))?.keys.length === 1, "the first backup");
  return {
    tenant: tenants.get("t"),
    backups,
    options,
    stored,
    objects,
    database,
    names: () => readdirSync(join(root, RECORDS)).filter((name) => !name.startsWith(".")),
  };
}

test("[BACKUP-10] a shred waits for a backup that is writing the keys, and leaves a tombstone", async () => {
  let gate: PromiseWithResolvers<void> | null = null;
  let isWaiting = false;
  const { backups, objects, database, names } = await setUp(async (name) => {
    if (gate === null || name !== "tenant-t" || isWaiting) return;
    isWaiting = true;
    await gate.promise;
  });
  gate = Promise.withResolvers();
  await until(() => isWaiting);
  database.shred("t");
  const erased = backups.eraseKeys("t");
  gate.resolve();
  await erased;
  expect(await objects.tenant("t")).toMatchObject({ isShredded: true, keys: [], namespaces: [] });
  await until(() => names().sort().join() === "site,tenant-t", "the database's copy to go");
});

test("[BACKUP-10] a shred fails while the store is unreachable, and the node finishes it later", async () => {
  let isAway = false;
  const { backups, objects, database } = await setUp(async () => {
    if (isAway) throw new Error("no route to the store");
  });
  isAway = true;
  database.shred("t");
  await expect(backups.eraseKeys("t")).rejects.toThrow("destroyed on the node, but not yet in the metadata backup");
  await until(() => backups.problems.join().includes("not yet in the metadata backup"));
  isAway = false;
  await until(() => backups.problems.length === 0);
  expect(await objects.tenant("t")).toMatchObject({ isShredded: true, keys: [] });
});

test("[TRUST-9] a corrupt namespace keeps its last copy, and the others get new ones", async () => {
  const { tenant, objects, names } = await setUp(async () => undefined);
  const [intact] = (await objects.tenant("t")).namespaces;
  spyOn(tenant.namespace("default").shard, "state").mockRejectedValue(new NodeError("damaged"));
  await tenant.createNamespace("other");
  await until(async () => (await objects.tenant("t")).namespaces.length === 2);
  expect(await objects.tenant("t")).toMatchObject({ namespaces: [intact, { name: "other" }], garbage: [] });
  expect(names()).toContain(`copy-${intact.copy}-0`);
});

test("[SPACE-10] the backup shrinks with its database, though no record changes any more", async () => {
  const { tenant, objects } = await setUp(async () => undefined);
  const { shard } = tenant.namespace("default");
  const session = new Uint8Array(16).fill(1);
  const keys = Array.from({ length: 80 }, (_, i) => regionKey(i + 2, 0));
  const puts = keys.map((key) => ({ key, link: 0, chunks: [], value: new Uint8Array(30_000) }));
  const storedBytes = async () => (await objects.tenant("t")).namespaces[0].bytes;
  await shard.commit({ session, delta: makeDelta(1, { puts }) });
  await until(async () => (await storedBytes()) > 2_400_000, "the backup to grow");
  await shard.commit({ session, delta: makeDelta(2, { deletes: keys }) });
  await until(async () => (await storedBytes()) < 200_000, "the backup to shrink");
  expect(await shard.fileBytes()).toBeLessThan(200_000);
});

test("[BACKUP-9] the copy of an unchanged namespace is written again if the store loses it", async () => {
  const { objects, stored, names } = await setUp(async () => undefined);
  const [lost] = (await objects.tenant("t")).namespaces;
  await stored.delete(`copy-${lost.copy}-0`);
  await until(async () => (await objects.tenant("t")).namespaces[0].copy !== lost.copy, "a new copy");
  expect(names()).toContain(`copy-${(await objects.tenant("t")).namespaces[0].copy}-0`);
});

test("[BACKUP-9] a node that finds a truncated copy replaces it before it calls the backup current", async () => {
  const { tenant, backups, options, objects, stored } = await setUp(async () => undefined);
  backups.stop();
  const name = `copy-${(await objects.tenant("t")).namespaces[0].copy}-0`;
  await stored.put(name, (await stored.get(name)).subarray(0, 1_000));
  const restarted = new MetadataBackups(options);
  cleanUps.unshift(() => restarted.stop());
  restarted.start();
  await until(() => restarted.madeAtMs(tenant) !== null, "a current backup");
  const [namespace] = (await objects.tenant("t")).namespaces;
  expect(Buffer.concat(await Array.fromAsync(objects.readCopy(namespace)))).toHaveLength(namespace.bytes);
});

test("a new KEK is backed up ahead of the interval", async () => {
  const { options, objects, database, backups, tenant } = await setUp(async () => undefined);
  // The rounds keep their short pause.
  options.intervalMs = 3_600_000;
  await backups.backUpNow(tenant);
  database.addKey("t", 2, new Uint8Array(96));
  await until(async () => (await objects.tenant("t"))?.keys.length === 2, "the backup of the new key");
});

test("a backup that is requested while another is being written has the changes since that one began", async () => {
  let gate: PromiseWithResolvers<void> | null = null;
  let isWaiting = false;
  const { options, objects, backups, tenant } = await setUp(async (name) => {
    if (gate === null || name !== "tenant-t" || isWaiting) return;
    isWaiting = true;
    await gate.promise;
  });
  gate = Promise.withResolvers();
  await until(() => isWaiting);
  options.intervalMs = 3_600_000;
  await tenant.createNamespace("later");
  const requested = backups.backUpNow(tenant);
  gate.resolve();
  await requested;
  expect((await objects.tenant("t")).namespaces.map(({ name }) => name)).toEqual(["default", "later"]);
});

test("[BACKUP-16] after a key rotation, the copy of a database has no deleted record", async () => {
  const { tenant, backups, objects, database } = await setUp(async () => undefined);
  const { shard } = tenant.namespace("default");
  const session = new Uint8Array(16);
  const puts = ["kept", "deleted"].map((text, i) => ({
    key: regionKey(5 + i, 0),
    link: 0,
    chunks: [],
    value: Buffer.from(text.repeat(50)),
  }));
  await shard.commit({ session, delta: makeDelta(1, { puts }) });
  database.addKey("t", 2, new Uint8Array(60).fill(8));
  await shard.commit({ session, delta: makeDelta(2, { deletes: [puts[1].key] }) });
  await backups.backUpNow(tenant);
  const copy = Buffer.concat(await Array.fromAsync(objects.readCopy((await objects.tenant("t")).namespaces[0])));
  expect(puts.map(({ value }) => copy.includes(value))).toEqual([true, false]);
});
