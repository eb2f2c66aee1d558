/** Who has access after a restore: a backup has no private key, and revives no shredded tenant. */
import { afterEach, expect, test } from "bun:test";
import { copyFileSync, existsSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { makeCa } from "#common/pki/certificates.ts";
import { directoryRecords } from "#node/chunks/store-records.ts";
import { readClusterFile } from "#node/cluster/cluster-file.ts";
import { MetadataObjects } from "#node/recovery/backup/metadata-objects.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestNode } from "../support/harness.ts";
import { withholdLastChunk } from "../support/node/withheld-chunk.ts";
import { SCRIPTED_CHUNKS, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";
import { copyOf, inMount, newDirectory, refused, Site, SUMS, writeFiles } from "./site.ts";

afterEach(cleanUp);

const kiseki = (...args: string[]) => run(KISEKI, args, { env: SCRIPTED_KEYS });
const json = async (...args: string[]) => JSON.parse(await runOk(KISEKI, [...args, "--json"], { env: SCRIPTED_KEYS }));
const list = (addr: string, credentials: string) => kiseki("ls", "kiseki://default/", "--data-addr", addr, "--credentials", credentials);
const filesWithKeys = async (directory: string) => (await run("grep", ["-rl", "PRIVATE KEY", directory])).stdout;
const caOf = (dataDir: string): string => readFileSync(join(dataDir, "pki/ca.crt"), "utf8");
const shred = (node: TestNode, tenant: string) => runOk(KISEKI, ["tenant", "shred", tenant, "--data-dir", node.dataDir, "--yes"]);
const SHREDDED = { stderr: expect.stringContaining("was shredded") };

test("[BACKUP-32, BACKUP-33] no private key reaches a backup, and a restore without the CA's key serves renewed credentials", async () => {
  await using node = await TestNode.start({ args: ["--scrub-rate", "0"] });
  const [credentials, to, dataDir] = [await node.credentials("t"), newDirectory(), newDirectory()];
  const sums = await inMount(node.addr, credentials, `${writeFiles("f", 2)}; ${SUMS}`);
  for (const name of ["ca.key.new", "former-ca.pem"]) copyFileSync(join(node.dataDir, "pki/ca.key"), join(node.dataDir, "pki", name));
  {
    using _ = await withholdLastChunk(join(node.dataDir, "tenants/t/chunks"));
    const killed = Bun.spawn([KISEKI, "backup", "--data-dir", node.dataDir, "--to", to]);
    await until(() => existsSync(join(to, "chunks")), "the first chunk").finally(() => killed.kill("SIGKILL"));
    await killed.exited;
  }
  expect(readdirSync(join(to, "work/pki"))).toContain("ca.crt");
  expect(await filesWithKeys(to)).toBe("");
  await node.stop();
  await json("backup", "--data-dir", node.dataDir, "--to", to);
  expect(await filesWithKeys(to)).toBe("");

  const { stdout } = await kiseki("restore", "--from", to, "--data-dir", dataDir);
  expect(stdout).toContain(`  kiseki tenant renew t --data-dir ${dataDir} --credentials FILE\n`);
  await using restored = await TestNode.start({ dataDir });
  expect((await list(restored.addr, credentials)).stderr).toContain("run kiseki tenant renew");
  expect(await runOk(KISEKI, ["tenant", "renew", "t", "--data-dir", dataDir, "--credentials", credentials])).not.toContain("stays valid");
  expect(await inMount(restored.addr, credentials, SUMS)).toBe(sums);
  expect(await kiseki("backup", "--data-dir", dataDir, "--to", to)).toMatchObject({ status: 0, stderr: "" });
});

test("[BACKUP-33, CA-3] a restore takes the backup's CA or a later one, but none that it knows to be replaced", async () => {
  const [node, other, to] = [await TestNode.start(), await TestNode.start(), newDirectory()];
  await Promise.all([node.stop(), other.stop()]);
  const { name } = await json("backup", "--data-dir", node.dataDir, "--to", to);
  const restore = async (...args: string[]) => {
    const dataDir = newDirectory();
    const result = await kiseki("restore", "--from", to, "--backup", name, "--data-dir", dataDir, ...args);
    return { ...result, ca: existsSync(dataDir) ? caOf(dataDir) : null };
  };
  const [former, unrelated] = [copyOf(node.dataDir), copyOf(node.dataDir)];
  const { cert, key } = await makeCa(readFileSync(join(former, "pki/cluster"), "utf8").trim());
  writeFileSync(join(unrelated, "pki/ca.crt"), cert);
  writeFileSync(join(unrelated, "pki/ca.key"), key);
  expect(await restore("--ca", join(former, "pki"))).toMatchObject({ status: 0, ca: caOf(former) });
  expect(await restore("--revocations-from", former)).toMatchObject({ status: 0, ca: caOf(former) });
  expect(await restore("--ca", other.dataDir)).toMatchObject({ ...refused("belongs to cluster"), ca: null });
  expect(await restore("--ca", unrelated)).toMatchObject({ ...refused("lacks the key of the CA of backup"), ca: null });

  await runOk(KISEKI, ["certificate", "replace-ca", "--data-dir", node.dataDir]);
  expect(await restore("--ca", node.dataDir)).toMatchObject({ status: 0, ca: caOf(node.dataDir) });
  await json("backup", "--data-dir", node.dataDir, "--to", to);
  expect(await restore("--ca", former)).toMatchObject({ ...refused("its CA was replaced"), ca: null });
  const renewed = await restore("--revocations-from", former);
  expect(renewed.stdout).toContain("the node has a new CA");
  expect([caOf(former), caOf(node.dataDir)]).not.toContain(renewed.ca);
});

test("[BACKUP-34] a tenant stays shredded if the old directory or a later backup knows of it, unless it is revived", async () => {
  await using node = await TestNode.start();
  const [gone, kept, to] = [await node.credentials("gone"), await node.credentials("kept"), newDirectory()];
  for (const credentials of [gone, kept]) await inMount(node.addr, credentials, writeFiles("f", 1));
  const { name } = await json("backup", "--data-dir", node.dataDir, "--to", to);
  const earlierPki = copyOf(join(node.dataDir, "pki"));
  await shred(node, "gone");
  const restore = (dataDir: string, ...args: string[]) => ["restore", "--from", to, "--backup", name, "--data-dir", dataDir, ...args];
  const expectShredded = async (...args: string[]): Promise<void> => {
    const dataDir = newDirectory();
    expect(await json(...restore(dataDir, ...args))).toMatchObject({ chunks: 1, revocations: { shreddedSince: ["gone"] } });
    expect(readdirSync(join(dataDir, "tenants"))).toEqual(["kept"]);
    await using restored = await TestNode.start({ dataDir });
    expect(await list(restored.addr, gone)).toMatchObject(SHREDDED);
    expect(await list(restored.addr, kept)).toMatchObject({ stdout: "f1\n" });
  };
  await expectShredded("--ca", copyOf(join(node.dataDir, "pki")));
  // On a full disk, only node.db records a shred.
  copyFileSync(join(earlierPki, "tenants/gone.json"), join(node.dataDir, "pki/tenants/gone.json"));
  await expectShredded("--revocations-from", node.dataDir);
  await json("backup", "--data-dir", node.dataDir, "--to", to);
  await expectShredded("--ca", earlierPki);

  const dataDir = newDirectory();
  expect(await kiseki(...restore(dataDir, "--tenant", "gone"))).toMatchObject(refused("add --revive-shredded gone"));
  expect(await kiseki(...restore(dataDir, "--revive-shredded", "typo"))).toMatchObject(refused("has no keys of this tenant"));
  expect(existsSync(dataDir)).toBeFalse();
  await json(...restore(dataDir, "--revocations-from", node.dataDir, "--revive-shredded", "gone"));
  await using revived = await TestNode.start({ dataDir });
  expect(await list(revived.addr, gone)).toMatchObject({ stdout: "f1\n" });
});

test("[BACKUP-34] a restore in place keeps a shred that never reached the metadata backup", async () => {
  using s3 = new ScriptedS3();
  const store = [SCRIPTED_CHUNKS, "--s3-endpoint", s3.endpoint];
  const node = await TestNode.start({ args: ["--chunks", ...store, "--metadata-backup-interval", "1s"], env: SCRIPTED_KEYS });
  const [credentials, pki] = [await node.credentials("t"), join(node.dataDir, "pki")];
  await inMount(node.addr, credentials, writeFiles("f", 1));
  const inPlace = ["restore", "--in-place", "--from", ...store, "--ca", pki, "--data-dir"];
  const isBackedUp = async () => (await kiseki(...inPlace, newDirectory())).stdout.includes("tenant t: 1 namespace");
  await until(isBackedUp, "a metadata backup");
  await node.stop();
  // A drill leaves the store's backup alone.
  const drill = newDirectory();
  await json(...inPlace, drill);
  await using guest = await TestNode.start({ dataDir: drill, env: SCRIPTED_KEYS });
  await kiseki("tenant", "shred", "t", "--data-dir", drill, "--yes");

  const [dataDir, revivedDir] = [newDirectory(), newDirectory()];
  expect(await json(...inPlace, dataDir, "--revocations-from", guest.dataDir)).toEqual({ tenants: [], shreddedSince: ["t"] });
  await using restored = await TestNode.start({ dataDir, env: SCRIPTED_KEYS });
  expect(await list(restored.addr, credentials)).toMatchObject(SHREDDED);
  await json(...inPlace, revivedDir, "--revocations-from", guest.dataDir, "--revive-shredded", "t");
  await using revived = await TestNode.start({ dataDir: revivedDir, env: SCRIPTED_KEYS });
  expect(await list(revived.addr, credentials)).toMatchObject({ status: 0 });
  expect(s3.bucket.chunkKeys).toHaveLength(1);
});

test("[BACKUP-32, BACKUP-33, BACKUP-34] a cluster's backup has no key, and a recovery keeps a shred that only the store knows", async () => {
  const site = await Site.create(["--lease", "10s"]);
  const node = await site.start("a", newDirectory(), ["--metadata-backup-interval", "1s"]);
  const [credentials, to, withFile, without] = [await node.credentials("t"), newDirectory(), newDirectory(), newDirectory()];
  await inMount(site.addr, credentials, writeFiles("f", 1));
  await json("backup", "--cluster", site.file, "--data-dir", node.dataDir, "--to", to);
  expect(await filesWithKeys(to)).toBe("");
  await json("restore", "--from", to, "--data-dir", withFile, "--ca", site.file);
  await using restored = await TestNode.start({ dataDir: withFile });
  expect(await list(restored.addr, credentials)).toMatchObject({ stdout: "f1\n" });

  const backup = new MetadataObjects(directoryRecords(site.chunks), readClusterFile(site.file).ca.key);
  await until(async () => (await backup.tenant("t")) !== null, "a metadata backup");
  await node.stop();
  const disk = copyOf(node.dataDir);
  await node.restart();
  await shred(node, "t");
  await node.stop();
  rmSync(node.dataDir, { recursive: true });
  await site.etcd.replace(null);
  expect((await json("restore", "--from", to, "--data-dir", without)).revocations).toMatchObject({ accepted: [], tenantsToRenew: ["t"] });
  expect(await kiseki("cluster", "import", ...site.as("a"), "--data-dir", without)).toMatchObject(refused("kiseki cluster init --ca"));
  const recovered = await site.recover("--from", disk, "--force");
  expect(recovered).toMatchObject({ status: 0, stderr: expect.stringContaining("stays shredded") });
  await site.start("a", recovered.dataDir);
  expect(await list(site.addr, credentials)).toMatchObject(SHREDDED);
  await site.kill();
});
