/** kiseki migrate: the state of an unmigrated tenant, corrupt data, and kills of either side. test/upgrade/stored-formats.test.ts has the plain case. */

import { Database } from "bun:sqlite";
import { afterEach, expect, setDefaultTimeout, test } from "bun:test";
import { chmodSync, readdirSync, readFileSync, rmSync, statSync, symlinkSync, utimesSync, watch, writeFileSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { Fixture } from "../fixtures/fixture.ts";
import { toggleEncryption } from "../fixtures/large-chunks.ts";
import { kiseki, mountpoint } from "../support/cli.ts";
import { allowWarnings, cleanEnvironment, cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { openBehindSums } from "../support/node/corrupt-shard.ts";

setDefaultTimeout(900_000);
afterEach(cleanUp);

/** The format that node.db records, which every later release checks. */
function formatOf(dataDir: string): number | undefined {
  using db = new Database(join(dataDir, "node.db"), { readonly: true });
  return db.query<{ user_version: number }, []>("PRAGMA user_version").get()?.user_version;
}

/** A node of format 1 that was stopped cleanly, with several batches of chunks. */
async function unpackLarge(): Promise<Fixture> {
  const fixture = await Fixture.unpack("c722b16-large");
  for (const tenant of ["t", "u"]) await toggleEncryption(fixture.path(), tenant);
  return fixture;
}

/** Chunk files with their sizes. A file that is deleted meanwhile counts as empty. */
function chunksOf(dataDir: string, tenant: string): Map<string, number> {
  const paths = [...new Bun.Glob("*/*").scanSync({ cwd: join(dataDir, "tenants", tenant, "chunks"), absolute: true })];
  return new Map(paths.map((path) => [path, statSync(path, { throwIfNoEntry: false })?.size ?? 0]));
}

function chunkBytes(dataDir: string): number {
  return [...chunksOf(dataDir, "t").values()].reduce((sum, bytes) => sum + bytes, 0);
}

test("only kiseki serve upgrades a format 1 directory", async () => {
  allowWarnings("the tenant has data format 1");
  const fixture = await Fixture.unpack("c722b16");
  const dataDir = fixture.path("data");
  for (const command of [["serve", "--verify"], ["gc"], ["backup", "--to", fixture.path("to")]]) {
    const refused = await run(KISEKI, [...command, "--data-dir", dataDir]);
    expect(refused).toMatchObject({ status: 1, stderr: expect.stringContaining(`first: kiseki serve --data-dir ${dataDir}\n`) });
  }
  // The old release accepted this mode.
  chmodSync(dataDir, 0o755);
  await using node = await TestNode.start({ dataDir });
  expect(statSync(dataDir).mode & 0o777).toBe(0o700);
  await runOk(KISEKI, ["migrate", ...fixture.connection(node.addr, "acme")]);
  expect(await fixture.tree(node.addr, "acme")).toEqual(fixture.expectedTree("acme"));
});

test("commands print how to migrate an unmigrated tenant, and nothing deletes its chunks", async () => {
  const fixture = await Fixture.unpack("c722b16");
  const dataDir = fixture.path("data");
  // Old and unreferenced: garbage collection would delete it at once.
  const garbage = join(dataDir, "tenants/vault/chunks/00", "0".repeat(64));
  await Bun.write(garbage, new Uint8Array(100));
  utimesSync(garbage, 1, 1);
  await using node = await TestNode.start({ dataDir, args: ["--gc-grace", "1s"] });
  const chunks = chunksOf(dataDir, "vault");
  const vault = fixture.connection(node.addr, "vault");
  const command = `kiseki migrate ${vault.join(" ")}`;
  const local = ["--cache-dir", fixture.path("new-cache"), "--log-file", fixture.path("log")];
  for (const words of [
    ["mount", mountpoint(), ...local],
    ["stage", "--daemon", "--dataset", "/dir", ...local],
    ["namespace", "create", "new"],
    ["namespace", "delete", "default", "--force"],
    ["tenant", "rotate", "vault"],
    ["gc"],
    ["transports"],
  ]) {
    const stderr = `kiseki: tenant vault has data format 1 and must be migrated first; run: ${command}\n`;
    expect({ words, ...(await kiseki([...words, ...vault])) }).toEqual({ words, status: 1, stdout: "", stderr });
  }

  await runOk(KISEKI, ["migrate", ...fixture.connection(node.addr, "acme")]);
  await node.stop();
  await runOk(KISEKI, ["gc", "--data-dir", dataDir]);
  // Releases without the migration refuse this number as a newer format.
  expect(formatOf(dataDir)).toBeGreaterThan(1_000);
  expect(chunksOf(dataDir, "vault")).toEqual(chunks);

  await node.restart();
  const bin = tempDirectory("bin-");
  symlinkSync(KISEKI, join(bin, "kiseki"));
  const env = { PATH: `${bin}:${process.env.PATH}` };
  const terminal = await runOk("script", ["-qec", command, "/dev/null"], { env });
  expect(terminal).toMatch(/\[#+\] 5 of 5 inodes.*tenant vault migrated: 1 namespace, 5 inodes, 1 chunk /s);
  expect(await runOk("bash", ["-c", command], { env })).toBe("kiseki: tenant vault has the current data format; nothing to migrate\n");
  await runOk(KISEKI, ["gc", ...vault]);
  expect([...chunksOf(dataDir, "vault").keys()].filter((path) => chunks.has(path))).toEqual([]);
  await using mount = await fixture.mount(node.addr, "vault");
  await runOk("bash", ["-ec", "echo more >> shared; ln last dir/link; mv last first; setfattr -n user.a -v b dir; sync ."], {
    cwd: mount.path,
  });
  expect(await runOk(KISEKI, ["fsck", mount.path, "--data", "--passphrase-file", fixture.path("passphrase")])).toContain("all is well");
});

test("an unmigrated tenant can be shredded, which ends the directory's migration", async () => {
  const fixture = await Fixture.unpack("c722b16");
  await using node = await TestNode.start({ dataDir: fixture.path("data") });
  await runOk(KISEKI, ["migrate", ...fixture.connection(node.addr, "acme")]);
  await runOk(KISEKI, ["tenant", "shred", "vault", "--data-addr", node.addr, "--credentials", fixture.path("vault.json"), "--yes"]);
  await node.stop();
  expect(formatOf(node.dataDir)).toBeLessThan(1_000);
});

test("corruption stops the migration; with --accept-corrupt only the corrupt parts are unreadable", async () => {
  const fixture = await Fixture.unpack("c722b16");
  await using node = await TestNode.start({ dataDir: fixture.path("data") });
  await node.stop();
  // By size: the chunk of "overwritten", and the two blocks of "data/shared".
  const [missing, , twoBlocks] = [...chunksOf(node.dataDir, "acme")]
    .sort(([, a], [, b]) => a - b)
    .map(([path]) => path)
    .slice(-3);
  if (missing === undefined || twoBlocks === undefined) throw new Error("the fixture has too few chunks");
  rmSync(missing);
  const bytes = readFileSync(twoBlocks);
  bytes.writeUInt8(bytes.readUInt8(66_000) ^ 1, 66_000);
  writeFileSync(twoBlocks, bytes);
  {
    using db = openBehindSums(join(node.dataDir, "tenants/acme/namespaces/scratch/shard.db"));
    db.run("UPDATE records SET value = zeroblob(length(value)) WHERE key = (SELECT max(key) FROM records)");
  }
  await node.restart();
  const migrate = ["migrate", ...fixture.connection(node.addr, "acme")];
  const stopped = await run(KISEKI, migrate);
  expect(stopped).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: namespace default, inode \d+: chunk .*--accept-corrupt\n$/),
  });
  expect(readFileSync(twoBlocks).equals(bytes)).toBeTrue();

  const { status, stderr } = await run(KISEKI, [...migrate, "--accept-corrupt"]);
  expect(status).toBe(0);
  for (const finding of ["is missing", "is corrupt in 1 of its 2 blocks", "a directory entry is corrupt"])
    expect(stderr).toContain(finding);
  await using mount = await fixture.mount(node.addr, "acme");
  const read = (name: string, block: number) =>
    run("dd", [`if=${join(mount.path, name)}`, "bs=4k", `skip=${block}`, "count=1", "iflag=direct"]);
  expect(await read("data/shared", 0)).toMatchObject({ status: 0, stdout: expect.stringMatching(/^shared 00000000\n/) });
  expect(await read("data/shared", 16)).toMatchObject({ stdout: "", stderr: expect.stringContaining("Input/output error") });
  expect(await read("overwritten", 1)).toMatchObject({ stdout: "", stderr: expect.stringContaining("Input/output error") });
  expect(await read("data/size-65537", 0)).toMatchObject({ status: 0, stdout: expect.stringMatching(/^size 65537 00000000\n/) });
});

test("a resumed migration deletes the old chunks that a killed one has committed but not released", async () => {
  const fixture = await unpackLarge();
  await using node = await fixture.startNode();
  const chunks = chunksOf(node.dataDir, "u");
  const saved = new Map(chunks.keys().map((path) => [path, readFileSync(path)]));
  const remaining = () => [...chunksOf(node.dataDir, "u").keys()].filter((path) => saved.has(path));
  const migrate = async () => {
    await node.restart("SIGKILL");
    return await run(KISEKI, ["migrate", ...fixture.connection(node.addr, "u")]);
  };

  // A missing chunk stops the first run after one batch. Putting all chunks back leaves the state of a kill before that batch's release.
  for (const [path, bytes] of chunks) if (bytes < 2 * MIB) rmSync(path);
  expect(await migrate()).toMatchObject({ status: 1, stderr: expect.stringContaining("is missing") });
  expect(remaining()).toEqual([]);
  for (const [path, bytes] of saved) writeFileSync(path, bytes);

  expect(await migrate()).toMatchObject({ status: 0 });
  expect(remaining()).toEqual([]);
  expect(await fixture.tree(node.addr, "u")).toEqual(fixture.expectedTree("u"));
});

const KILLS = 6;
/** Independent of the tree's size. */
const RESIDENT_MAX_BYTES = 400 * 1024 * 1024;
/** Less than the runtime alone: a smaller figure has another unit. */
const RESIDENT_MIN_BYTES = 10 * 1024 * 1024;

/** Resolves after `count` writes: to the journals, which is a commit, or to a chunk that is being stored. */
function afterWrites(dataDir: string, of: "commit" | "chunk", count: number): { happened: Promise<void> } & Disposable {
  const { promise, resolve } = Promise.withResolvers<void>();
  const namespaces = join(dataDir, "tenants/t/namespaces");
  let left = count;
  const directories = of === "chunk" ? [join(dataDir, "tmp/t")] : readdirSync(namespaces).map((name) => join(namespaces, name));
  const watchers = directories.map((directory) =>
    watch(directory, (_event, name) => {
      if ((of === "chunk" || name?.includes("journal")) && --left === 0) resolve();
    }),
  );
  return { happened: promise, [Symbol.dispose]: () => watchers.map((watcher) => watcher.close()) };
}

test("the migration survives kills of either side, in bounded disk space and memory, and a backup taken halfway restores", async () => {
  const fixture = await unpackLarge();
  await using node = await fixture.startNode();
  const connection = ["--credentials", fixture.path("t.json"), "--data-addr"];
  const treesAt = async (addr: string) => [...(await fixture.tree(addr, "t")), ...(await fixture.tree(addr, "t", "second"))];
  const expected = [...fixture.expectedTree("t"), ...fixture.expectedTree("t", "second")];

  const bytesBefore = chunkBytes(node.dataDir);
  let bytesPeak = 0;
  const sampler = setInterval(() => {
    bytesPeak = Math.max(bytesPeak, chunkBytes(node.dataDir));
  }, 100);
  using _sampler = { [Symbol.dispose]: () => clearInterval(sampler) };
  const start = () =>
    Bun.spawn([KISEKI, "migrate", ...connection, node.addr], { env: cleanEnvironment(), stdio: ["ignore", "pipe", "pipe"] });
  const backup = join(tempDirectory("backup-"), "to");
  let migrate = start();
  for (let kills = 0; kills < KILLS; kills++) {
    using trigger = afterWrites(
      node.dataDir,
      kills === 0 || (kills > 2 && Math.random() < 0.2) ? "chunk" : "commit",
      1 + Math.floor(Math.random() * 3),
    );
    const hasEnded = await Promise.race([trigger.happened.then(() => false), migrate.exited.then(() => true)]);
    if (hasEnded) {
      expect(kills).toBeGreaterThan(2);
      break;
    }
    // The first command survives two kills of the node. A later one might not have connected yet when its trigger fires.
    const victim = kills < 2 ? "node" : kills % 3 === 0 ? "both" : "client";
    if (victim !== "node") migrate.kill("SIGKILL");
    if (victim !== "client") await node.restart("SIGKILL");
    if (victim === "node") continue;
    await migrate.exited;
    if (kills === 2) await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", backup], { timeoutMs: 600_000 });
    migrate = start();
  }
  expect({ status: await migrate.exited, stderr: (await migrate.stderr.text()).replace(/^kiseki: migrating t: .*\n/gm, "") }).toEqual({
    status: 0,
    stderr: "",
  });
  clearInterval(sampler);
  expect(bytesPeak).toBeLessThan(1.5 * bytesBefore);

  const mount = await fixture.mount(node.addr, "t", "all");
  expect(await runOk(KISEKI, ["fsck", mount.path], { timeoutMs: 600_000 })).toContain("all is well");
  await mount.unmount();
  expect(await treesAt(node.addr)).toEqual(expected);
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });

  const dataDir = join(tempDirectory("restored-"), "data");
  await runOk(KISEKI, ["restore", "--from", backup, "--data-dir", dataDir, "--ca", node.dataDir], { timeoutMs: 600_000 });
  await runOk(KISEKI, ["serve", "--verify", "--data-dir", dataDir]);
  await using restored = await TestNode.start({ dataDir });
  const rest = Bun.spawn([KISEKI, "migrate", ...connection, restored.addr, "--json"], { env: cleanEnvironment() });
  expect(await rest.stdout.json()).toMatchObject({ migrated: true, corrupt: 0 });
  await rest.exited;
  expect(rest.resourceUsage()?.maxRSS).toBeWithin(RESIDENT_MIN_BYTES, RESIDENT_MAX_BYTES);
  expect(await treesAt(restored.addr)).toEqual(expected);
});
