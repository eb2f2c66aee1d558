/** kiseki backup of a running node, kiseki restore on an empty machine, and kills in the middle of both. */
import { afterEach, expect, test } from "bun:test";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { grantsOf, issueGrant } from "../support/node/grants.ts";
import { withholdLastChunk } from "../support/node/withheld-chunk.ts";
import { createTree, describeTree } from "../support/posix/trees.ts";
import { copyOf } from "./site.ts";

afterEach(cleanUp);

/** Enough chunks to interrupt the command partway. */
const FILES = 32;
const TRIES_MAX = 20;

const hasFiles = (directory: string): boolean =>
  existsSync(directory) && readdirSync(directory, { recursive: true, withFileTypes: true }).some((entry) => entry.isFile());

/** Runs kiseki with these arguments, and stops it when a file appears in `directory`. Returns null if it finished first. */
async function stoppedAtFirstFile(args: readonly string[], directory: string): Promise<Bun.Subprocess<"ignore", "pipe", "pipe"> | null> {
  const child = Bun.spawn([KISEKI, ...args], { env: cleanEnvironment(), stdin: "ignore", stdout: "pipe", stderr: "pipe" });
  while (child.exitCode === null && !hasFiles(directory)) await Bun.sleep(1);
  child.kill("SIGSTOP");
  await Bun.sleep(1);
  return child.exitCode === null ? child : null;
}

/** Runs kiseki with these arguments, and kills it when it has copied some of the chunks in `from` to `to`, but not all. */
async function killPartway(args: readonly string[], from: string, to: string): Promise<void> {
  using _ = await withholdLastChunk(from);
  const child = Bun.spawn([KISEKI, ...args], { env: cleanEnvironment(), stdio: ["ignore", "ignore", "inherit"] });
  await until(() => hasFiles(to), "the first chunk").finally(() => child.kill("SIGKILL"));
  await child.exited;
  expect(child.signalCode).toBe("SIGKILL");
}

async function ended(child: Bun.Subprocess<"ignore", "pipe", "pipe">): Promise<{ status: number; stdout: string; stderr: string }> {
  const [status, stdout, stderr] = await Promise.all([child.exited, new Response(child.stdout).text(), new Response(child.stderr).text()]);
  return { status, stdout, stderr };
}

async function fill(mount: TestMount, isWholeTree: boolean): Promise<string> {
  const local = join(tempDirectory("tree-"), "tree");
  if (isWholeTree) await createTree(local);
  else mkdirSync(local);
  await runOk("bash", [
    "-ec",
    `cp -a ${local} ${mount.path}/tree; for i in $(seq ${FILES}); do head -c 600000 /dev/urandom > ${mount.path}/tree/random-$i & done; wait; sync ${mount.path}`,
  ]);
  return await describeTree(join(mount.path, "tree"));
}

async function treeOf(dataDir: string, original: TestNode): Promise<string> {
  await using node = await TestNode.start({ dataDir });
  await using mount = await TestMount.mount({ addr: node.addr, credentials: (tenant) => original.credentials(tenant) });
  const tree = await describeTree(join(mount.path, "tree"));
  await mount.unmount();
  await node.stop();
  return tree;
}

test("[BACKUP-1] a backup of a running node has the state at its start, despite concurrent deletions, and restores elsewhere to the same tree", async () => {
  const node = await TestNode.start({ args: ["--gc-grace", "1s"] });
  const mount = await TestMount.mount(node);
  const tree = await fill(mount, true);
  let to = "";
  let backup: Bun.Subprocess<"ignore", "pipe", "pipe"> | null = null;
  for (let tries = 0; backup === null && tries < TRIES_MAX; tries++) {
    to = join(tempDirectory("backup-"), "to");
    backup = await stoppedAtFirstFile(["backup", "--data-dir", node.dataDir, "--to", to, "--json"], join(to, "chunks"));
  }
  if (backup === null) throw new Error("no backup was met in the middle");
  await runOk("rm", ["-rf", join(mount.path, "tree")]);
  // Long enough for the chunks to be collected if nothing held them.
  await Bun.sleep(4_000);
  backup.kill("SIGCONT");
  const { status, stdout, stderr } = await ended(backup);
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  const report = JSON.parse(stdout);
  expect(report).toMatchObject({ damages: 0, namespaces: 1, kept: 1 });
  expect(report.newChunks).toBeGreaterThanOrEqual(FILES);
  await mount.unmount();

  const dataDir = join(tempDirectory("elsewhere-"), "data");
  await runOk(KISEKI, ["restore", "--from", to, "--data-dir", dataDir, "--ca", node.dataDir]);
  expect(await treeOf(dataDir, node)).toBe(tree);
  // After the backup, the unreferenced chunks are collected.
  const chunks = join(node.dataDir, "tenants", "t", "chunks");
  await until(() => !hasFiles(chunks), "deleted chunks to go");
});

test("[BACKUP-2] a killed backup and a killed restore resume; the next backup is incremental", async () => {
  // A scrub would wait for the withheld chunk too.
  const node = await TestNode.start({ args: ["--scrub-rate", "0"] });
  const mount = await TestMount.mount(node);
  const tree = await fill(mount, false);
  const to = join(tempDirectory("backup-"), "to");
  const args = ["backup", "--data-dir", node.dataDir, "--to", to, "--json"];
  await killPartway(args, join(node.dataDir, "tenants/t/chunks"), join(to, "chunks"));
  expect(await runOk(KISEKI, ["restore", "--from", to, "--list"])).toBe("");
  expect(await run(KISEKI, ["restore", "--from", to, "--check"])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("no finished backup"),
  });
  const first = JSON.parse(await runOk(KISEKI, args));
  await runOk("bash", ["-ec", `head -c 600000 /dev/urandom > ${mount.path}/new; sync ${mount.path}/new`]);
  const second = JSON.parse(await runOk(KISEKI, args));
  expect(second).toMatchObject({ newChunks: 1, chunks: first.chunks + 1, kept: 2 });
  // A backup of a stopped node works too.
  await mount.unmount();
  await node.stop();
  expect(JSON.parse(await runOk(KISEKI, [...args, "--keep", "2"]))).toMatchObject({ newChunks: 0, kept: 2 });
  expect((await runOk(KISEKI, ["restore", "--from", to, "--check"])).toString()).toContain(" read\n");

  const dataDir = join(tempDirectory("elsewhere-"), "data");
  const restore = ["restore", "--from", to, "--data-dir", dataDir, "--ca", node.dataDir];
  await killPartway(restore, join(to, "chunks/t"), join(dataDir, "tenants"));
  const refused = await run(KISEKI, ["serve", "--data-dir", dataDir, "--listen", "127.0.0.1:0"]);
  expect(refused).toMatchObject({ status: 1, stderr: expect.stringContaining("run kiseki restore again") });
  await runOk(KISEKI, restore);
  expect(await treeOf(dataDir, node)).toBe(tree);
  const again = await run(KISEKI, restore);
  expect(again).toMatchObject({
    status: 1,
    stderr: `kiseki: ${dataDir}: not empty; restore into a new or empty directory\n`,
  });
});

test("[BACKUP-1] a backup holds a prefix of a sequence of created files", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node);
  const writer = Bun.spawn(["bash", "-c", `i=0; while :; do echo $i > ${mount.path}/$i || exit; i=$((i+1)); done`], {
    stdout: "ignore",
    stderr: "ignore",
  });
  const to = join(tempDirectory("backup-"), "to");
  try {
    await until(async () => (await run("test", ["-e", join(mount.path, "50")])).status === 0);
    await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to]);
  } finally {
    writer.kill("SIGKILL");
    await writer.exited;
  }
  await mount.unmount();
  const dataDir = join(tempDirectory("elsewhere-"), "data");
  await runOk(KISEKI, ["restore", "--from", to, "--data-dir", dataDir, "--ca", node.dataDir]);
  await using restored = await TestNode.start({ dataDir });
  await using later = await TestMount.mount({ addr: restored.addr, credentials: (tenant) => node.credentials(tenant) });
  const names = (await runOk("ls", [later.path]))
    .trim()
    .split("\n")
    .map(Number)
    .sort((a, b) => a - b);
  expect(names.length).toBeGreaterThan(50);
  expect(names).toEqual(names.map((_, i) => i));
  // The last file may be empty: created, but not yet written.
  const text = await runOk("bash", ["-c", `cd ${later.path}; seq 0 ${names.length - 2} | xargs cat`]);
  expect(text).toBe(
    names
      .slice(0, -1)
      .map((i) => `${i}\n`)
      .join(""),
  );
  await later.unmount();
});

test("[BACKUP-3] a mount from before a restore is refused, without any extra option", async () => {
  const node = await TestNode.start();
  const before = await TestMount.mount(node);
  await runOk("bash", ["-ec", `echo 1 > ${before.path}/a; sync ${before.path}/a ${before.path}`]);
  const to = join(tempDirectory("backup-"), "to");
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to]);
  await node.stop();
  const pki = copyOf(join(node.dataDir, "pki"));
  rmSync(node.dataDir, { recursive: true });
  await runOk(KISEKI, ["restore", "--from", to, "--data-dir", node.dataDir, "--ca", pki]);
  await node.restart();
  for (const deadline = performance.now() + 60_000; !before.log().includes("--restored"); await Bun.sleep(50)) {
    if (performance.now() > deadline) throw new Error(`the mount noticed nothing: ${before.log()}`);
  }
  expect((await run("ls", [join(before.path, "never-looked-at")])).stderr).toContain("Input/output error");
  expect(await run(KISEKI, ["umount", before.path])).toMatchObject({ status: 0 });
  const after = await TestMount.mount(node);
  await runOk("touch", [join(after.path, "new")]);
  await after.unmount();
});

test("restore merges later revocations, and names the certificates and tenants that are affected", async () => {
  await using node = await TestNode.start();
  const pki = join(node.dataDir, "pki");
  const tenants = ["early", "late", "kept", "gone"];
  for (const tenant of tenants) await node.credentials(tenant);
  const [early, late, kept] = await Promise.all(
    tenants.map(async (tenant) => (await Bun.file(join(pki, `tenants/${tenant}.json`)).json()).serial),
  );
  const work = tempDirectory("revocations-");
  const backup = ["backup", "--data-dir", node.dataDir, "--to", join(work, "to"), "--json"];
  const { name } = JSON.parse(await runOk(KISEKI, backup));
  const ca = copyOf(pki);
  await runOk(KISEKI, ["tenant", "revoke", "early", "--ca", pki, "--all"]);
  await runOk(KISEKI, backup);
  await runOk(KISEKI, ["tenant", "revoke", "late", "--ca", pki, "--all"]);
  await runOk(KISEKI, ["tenant", "shred", "gone", "--ca", pki, "--data-addr", node.addr, "--yes"]);
  const restore = (target: string, ...more: string[]) =>
    run(KISEKI, ["restore", "--from", join(work, "to"), "--backup", name, "--data-dir", join(work, target), "--ca", ca, ...more]);

  const [merged, accepted] = (await restore("alone")).stdout.split("the node accepts these certificates");
  expect(merged).toContain(`${early}  tenant early`);
  expect(accepted).toContain(`${late}  tenant late`);
  expect(accepted).toContain(`${kept}  tenant kept`);
  expect(accepted).not.toContain(early);

  writeFileSync(join(work, "notes"), "not a serial number\n");
  mkdirSync(join(work, "other"));
  writeFileSync(join(work, "other/cluster"), "another-cluster\n");
  for (const [source, cause] of [
    ["notes", "line 1: expected a serial number"],
    ["other", "belongs to cluster another-cluster"],
    ["to", "expected a storage node's data directory"],
    ["absent", "no such file"],
  ] as const) {
    expect(await restore("refused", "--revocations-from", join(work, source))).toMatchObject({
      status: 1,
      stderr: expect.stringContaining(cause),
    });
    expect(existsSync(join(work, "refused"))).toBeFalse();
  }

  const fromFile = JSON.parse((await restore("file", "--revocations-from", join(pki, "revoked"), "--json")).stdout);
  expect(fromFile.revocations.merged).toEqual([
    { tenant: "early", serial: early },
    { tenant: "late", serial: late },
  ]);
  expect((await restore("merged", "--revocations-from", node.dataDir)).stdout).toContain("tenant gone was shredded after the backup");
  await using restored = await TestNode.start({ dataDir: join(work, "merged") });
  const list = async (tenant: string) =>
    run(KISEKI, ["namespace", "list", "--data-addr", restored.addr, "--credentials", await node.credentials(tenant)]);
  for (const tenant of ["early", "late"]) expect((await list(tenant)).stderr).toContain("the certificate was revoked");
  expect(await list("kept")).toMatchObject({ status: 0 });
});

test("restore lists the grants that stay valid, and keeps the expiry of a grant's revocation", async () => {
  await using node = await TestNode.start();
  const [pki, work] = [join(node.dataDir, "pki"), tempDirectory("grants-")];
  const early = await issueGrant(node);
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", join(work, "to")]);
  const [late, revoked] = [await issueGrant(node), await issueGrant(node)];
  await runOk(KISEKI, ["tenant", "revoke", "t", "--ca", pki, "--serial", revoked]);
  writeFileSync(join(work, "lapsed"), `${"ab".repeat(16)} t until=1000;\n`);
  const sources = [node.dataDir, join(work, "lapsed")].flatMap((path) => ["--revocations-from", path]);
  const restore = ["restore", "--from", join(work, "to"), "--data-dir", join(work, "data"), ...sources, "--json"];
  const { merged, accepted } = JSON.parse(await runOk(KISEKI, restore)).revocations;
  expect(merged).toEqual([{ tenant: "t", serial: revoked }]);
  expect(accepted.map(({ serial }) => serial).slice(1)).toEqual([early, late]);
  // The clock of a restore decides nothing, so the revocation that seems expired is kept too.
  const kept = [join(pki, "revoked"), join(work, "lapsed")].map((path) => readFileSync(path, "utf8"));
  expect(readFileSync(join(work, "data/pki/revoked"), "utf8")).toBe(kept.join(""));
  expect(await grantsOf(join(work, "data"))).toBe(await grantsOf(node.dataDir));
});

test("a backup inside the data directory and a restore into the backup are refused, however the path is written", async () => {
  const work = tempDirectory("overlap-");
  await using node = await TestNode.start({ dataDir: join(work, "work/data") });
  // A running node adds files of its own, such as scrub.json.
  await node.stop();
  symlinkSync(join(node.dataDir, "tenants"), join(work, "link"));
  symlinkSync(node.dataDir, join(work, "data-link"));
  const before = readdirSync(node.dataDir, { recursive: true });
  for (const [dataDir, to] of [
    [node.dataDir, node.dataDir],
    [node.dataDir, "work/../work/data/new/backups/"],
    [node.dataDir, "link/backups"],
    ["data-link", join(node.dataDir, "backups")],
  ] as const) {
    const refused = await run(KISEKI, ["backup", "--data-dir", dataDir, "--to", to], { cwd: work });
    expect(refused).toMatchObject({ status: 2, stderr: expect.stringContaining("inside the data directory") });
  }
  // A backup clears its subdirectory "work".
  const around = await run(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", work]);
  expect(around).toMatchObject({ status: 2, stderr: expect.stringContaining(`backups delete files in ${dirname(node.dataDir)}`) });
  expect(readdirSync(node.dataDir, { recursive: true })).toEqual(before);

  const to = `${node.dataDir}-backups`;
  await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to]);
  symlinkSync(to, join(work, "to-link"));
  const restored = await run(KISEKI, ["restore", "--from", to, "--data-dir", "to-link/points/new"], { cwd: work });
  expect(restored).toMatchObject({ status: 2, stderr: expect.stringContaining("inside the backup directory") });
  expect(existsSync(join(to, "points/new"))).toBeFalse();
});
