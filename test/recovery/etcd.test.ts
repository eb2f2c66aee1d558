/**
 * A cluster whose etcd or node disks are lost, restored or copied deletes nothing, and comes back by the procedures of
 * docs/operate/RECOVERY.md.
 */
import { afterEach, expect, test } from "bun:test";
import { readdirSync, readFileSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { grantName } from "#common/pki/stored-grant.ts";
import { etcdOf, prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { readCatalog } from "#node/cluster/witness/catalog.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { untilHousekeeping } from "../cluster/housekeeping.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, tempDirectory } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { grantsOf, issueGrant } from "../support/node/grants.ts";
import { copyOf, inMount, LoneEtcd, newDirectory, refused, Site, SUMS, serveOnce, untilStopped, writeFiles } from "./site.ts";

afterEach(cleanUp);

const WENT_BACK = refused("etcd has lost the cluster's metadata or was rolled back");
const STORE_IN_USE = refused("is in use by newer or other metadata");

function namespace(site: Site, credentials: string, ...args: string[]): Promise<string> {
  return runOk(KISEKI, ["namespace", ...args, "--data-addr", site.addr, "--credentials", credentials]);
}

/** Waits for a metadata backup that has begun after the call. */
async function untilBackedUp(metricsPort: number): Promise<void> {
  const nowSec = Date.now() / 1_000;
  const backedUpSec = async () => sampleOf(await scrape(metricsPort), "kiseki_node_metadata_backup_timestamp_seconds") ?? 0;
  await untilHousekeeping(async () => (await backedUpSec()) > nowSec, "a metadata backup");
}

test("[BACKUP-5, BACKUP-8, BACKUP-9] nodes and backups refuse an empty etcd, and one disk recovers the cluster", async () => {
  const site = await Site.create();
  const [a, b] = await Promise.all([site.start("a"), site.start("b")]);
  const credentials = await a.credentials("t");
  const sums = await inMount(site.addr, credentials, `${writeFiles("f", 3)}; ${SUMS}`);
  await namespace(site, credentials, "create", "first");
  const renamedSums = await inMount(site.addr, credentials, `${writeFiles("g", 1)}; ${SUMS}`, "first");
  await namespace(site, credentials, "rename", "first", "second");
  await namespace(site, credentials, "delete", "default", "--force");
  const backups = tempDirectory("backups-");
  const backUp = (dataDir: string) =>
    run(KISEKI, ["backup", "--cluster", site.file, "--data-dir", dataDir, "--to", backups, "--keep", "1"]);
  expect(await backUp(a.dataDir)).toMatchObject({ status: 0 });
  const points = readdirSync(join(backups, "points"));
  await site.untilSettled();
  const isDeletionSaved = () => readCatalog(new DataDirectory(b.dataDir))?.namespaces.some(({ untilSec }) => untilSec !== null) === true;
  await until(isDeletionSaved, "node b to save the deletion in its catalog");
  await site.kill();
  expect(await site.recover("--from", b.dataDir)).toMatchObject(refused("etcd has lost nothing"));

  await site.etcd.replace(null);
  expect(await serveOnce(b.dataDir, site.as("b"))).toMatchObject(WENT_BACK);
  expect(await serveOnce(newDirectory(), site.as("a"))).toMatchObject(STORE_IN_USE);
  expect(await site.status()).toMatchObject(refused("node b: refuses to serve: etcd has lost"));
  for (const dataDir of [b.dataDir, newDirectory()]) expect(await backUp(dataDir)).toMatchObject(WENT_BACK);
  expect([readdirSync(join(backups, "points")), site.chunkCount()]).toEqual([points, 4]);

  // As after an interrupted deletion: only etcd knew the chunk's name.
  const chunk = readdirSync(join(site.chunks, "t"), { recursive: true, encoding: "utf8" }).find((path) => path.length > 2);
  renameSync(join(site.chunks, `t/${chunk}`), join(site.chunks, `t/${chunk}-1`));
  const oldFile = site.as("c");
  const recovered = await site.recover("--from", b.dataDir);
  expect(recovered).toMatchObject({
    status: 0,
    stdout: expect.stringMatching(/^kiseki: recovered 1 tenant, 2 namespaces, 4 chunks\nkiseki: next/),
  });
  expect(await serveOnce(newDirectory(), oldFile)).toMatchObject(refused("use the file that kiseki cluster recover wrote"));
  expect(await serveOnce(b.dataDir, site.as("b"))).toMatchObject(refused("is from before the cluster was recovered"));
  await site.start("a", recovered.dataDir);
  await Promise.all([site.start("b"), site.start("c")]);
  await namespace(site, credentials, "undelete", "default");
  expect(await inMount(site.addr, credentials, SUMS, "second")).toBe(renamedSums);
  expect(await inMount(site.addr, credentials, `${SUMS}; rm f*`)).toBe(sums);
  expect(await run(KISEKI, ["gc", "--data-addr", site.addr, "--credentials", credentials])).toMatchObject(refused("--take-store"));
  expect([await site.status(), site.chunkCount()]).toMatchObject([refused("--take-store"), 4]);
  // A new owner keeps recent chunks for mounts that may come back.
  await runOk("find", [site.chunks, "-type", "f", "-exec", "touch", "-d", "2 hours ago", "{}", "+"]);
  await runOk(KISEKI, ["gc", "--data-dir", recovered.dataDir, "--take-store"]);
  await site.untilHealthy();
  await until(() => site.chunkCount() === 1, "the deleted files' chunks to go");
  await site.kill();
});

test("[BACKUP-5] a restored etcd stops running nodes, is refused after it has passed the old revision, and loses no namespace", async () => {
  const site = await Site.create();
  const a = await site.start("a");
  const credentials = await a.credentials("t");
  await inMount(site.addr, credentials, writeFiles("f", 1));
  const snapshot = await site.etcd.snapshot();
  await namespace(site, credentials, "create", "newer");
  const sums = await inMount(site.addr, credentials, `${writeFiles("g", 2)}; ${SUMS}`, "newer");
  await site.untilRecorded();

  await site.etcd.replace(snapshot);
  await untilStopped(a, "etcd has lost the cluster's metadata");
  await site.kill();
  const { revision } = JSON.parse(readFileSync(join(a.dataDir, "etcd-seen.json"), "utf8"));
  for (let now = await site.etcd.revision(); now <= revision; now++) await site.etcd.ctl("put", "unrelated", "");
  expect(await serveOnce(a.dataDir, site.as("a"))).toMatchObject(refused("it lacks a change of"));
  expect(await serveOnce(newDirectory(), site.as("b"))).toMatchObject(STORE_IN_USE);

  // Without --json, a recovery that takes 5 s reports its progress.
  const recovered = await site.recover("--from", a.dataDir, "--json");
  expect(recovered).toMatchObject({ status: 0, stderr: "" });
  await site.start("a", recovered.dataDir);
  await runOk(KISEKI, ["gc", "--data-dir", recovered.dataDir, "--take-store"]);
  expect([await inMount(site.addr, credentials, SUMS, "newer"), site.chunkCount()]).toEqual([sums, 3]);
  await site.kill();
});

test("[BACKUP-6] a second cluster on the same chunks, from a backup or from copies of etcd and a disk, deletes none of them", async () => {
  const site = await Site.create();
  const a = await site.start("a");
  const credentials = await a.credentials("t");
  const sums = await inMount(site.addr, credentials, `${writeFiles("f", 2)}; ${SUMS}`);
  const [backups, restored] = [tempDirectory("backups-"), newDirectory()];
  await runOk(KISEKI, ["backup", "--cluster", site.file, "--data-dir", a.dataDir, "--to", backups]);
  await runOk(KISEKI, ["restore", "--from", backups, "--data-dir", restored, "--ca", site.file]);
  const drill = await Site.create(["--ca", join(restored, "pki")], site.chunks);
  expect(await run(KISEKI, ["cluster", "import", ...drill.as("a"), "--data-dir", restored])).toMatchObject(STORE_IN_USE);
  expect(await serveOnce(newDirectory(), drill.as("b"))).toMatchObject(STORE_IN_USE);
  await drill.etcd.kill();

  // An exact copy of a stopped cluster, which starts first.
  await a.stop();
  const clone = site.on(await LoneEtcd.start(await site.etcd.snapshot()));
  const cloned = await clone.start("a", copyOf(a.dataDir));
  expect(await inMount(clone.addr, credentials, `${SUMS}; rm f*`)).toBe(sums);
  expect(await run(KISEKI, ["gc", "--data-addr", clone.addr, "--credentials", credentials])).toMatchObject(refused("--take-store"));
  await a.restart();
  await untilStopped(cloned, "is in use by newer or other metadata");
  expect([await inMount(site.addr, credentials, SUMS), site.chunkCount()]).toEqual([sums, 2]);
  await Promise.all([site.kill(), clone.kill()]);
});

test("a recovery from the metadata backup keeps grants on every node, and the revocations that etcd still has", async () => {
  const site = await Site.create();
  const port = await freePort();
  const a = await site.start("a", newDirectory(), ["--metadata-backup-interval", "1s", "--http", `${port}`]);
  const [kept, revoked] = [await issueGrant(a), await issueGrant(a)];
  // A round writes the site first, so the second backup from now on follows a site with both grants.
  for (let backups = 0; backups < 2; backups++) await untilBackedUp(port);
  await a.restart("SIGTERM", ["--metadata-backup-interval", "0"]);
  await runOk(KISEKI, ["tenant", "revoke", "t", "--ca", join(a.dataDir, "pki"), "--data-addr", a.addr, "--serial", revoked]);
  const expected = await grantsOf(a.dataDir);
  expect(expected).toMatch(new RegExp(`^serial ${kept}\\t.*\\nserial ${revoked}\\t.*revoked\\n$`));
  await a.kill();
  rmSync(a.dataDir, { recursive: true });
  // So that the records can only come from the backup.
  const cluster = readClusterFile(site.file);
  const etcd = etcdOf(cluster);
  await etcd.txn(
    [],
    [kept, revoked].map((serial) => ({ remove: `${prefixOf(cluster)}~grants/${grantName("t", serial)}` })),
  );
  etcd.close();

  const recovered = await site.recover("--from-store");
  expect(recovered).toMatchObject({ status: 0 });
  await site.start("a", recovered.dataDir);
  const b = await site.start("b", newDirectory());
  await until(async () => (await grantsOf(b.dataDir)) === expected, "the new node to list the grants");
  await site.kill();
});

test("[BACKUP-9, BACKUP-10] with etcd and all disks lost, the metadata backup restores every tenant but the shredded one", async () => {
  const site = await Site.create();
  const port = await freePort();
  const a = await site.start("a", newDirectory(), ["--metadata-backup-interval", "1s", "--http", `${port}`]);
  const [credentials, ofGone] = [await a.credentials("t"), await a.credentials("gone")];
  await runOk(KISEKI, ["tenant", "limit", "t", "--bytes", "1G", "--data-dir", a.dataDir]);
  await inMount(site.addr, ofGone, writeFiles("secret", 1));
  const sums = await inMount(site.addr, credentials, `${writeFiles("f", 3)}; echo small > inline; ${SUMS}`);
  // The second round from now on has begun after the last write, so its site has both tenants and the limit.
  for (let backups = 0; backups < 2; backups++) await untilBackedUp(port);
  await until(() => a.log().includes('"tenant":"t","namespaces":1,"msg":"metadata backed up'), "a backup with the namespace");
  const records = join(site.chunks, "_kiseki");
  for (const name of readdirSync(records).filter((each) => /^(site|tenant-)/.test(each)))
    expect(readFileSync(join(records, name), "latin1")).not.toMatch(/default|wrapped|limits/);
  const shred = await runOk(KISEKI, ["tenant", "shred", "gone", "--data-addr", site.addr, "--credentials", ofGone, "--yes"]);
  await site.kill();
  expect(shred).toContain("its key is destroyed");
  rmSync(a.dataDir, { recursive: true });
  await site.etcd.replace(null);

  const recovered = await site.recover("--from-store");
  expect(recovered).toMatchObject({ status: 0, stdout: expect.stringContaining("kiseki: tenant t: 1 namespace as of 2") });
  await site.start("a", recovered.dataDir);
  expect(await inMount(site.addr, credentials, SUMS)).toBe(sums);
  expect(readFileSync(join(recovered.dataDir, "limits.json"), "utf8")).toContain("1073741824");
  const listed = await run(KISEKI, ["namespace", "list", "--data-addr", site.addr, "--credentials", ofGone]);
  expect(listed.stderr).toContain("was shredded");
  await site.kill();
});
