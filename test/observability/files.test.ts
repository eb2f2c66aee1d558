/** Reports on the files of a mount: kiseki info, du and quota. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { kiseki } from "../support/cli.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";

const MIB = 1 << 20;

let node: TestNode;
let mount: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  mount = await TestMount.mount(node);
});
afterAll(cleanUp);

const at = (...names: string[]): string => join(mount.path, ...names);

async function responses<T>(args: readonly string[]): Promise<T[]> {
  const { status, stdout, stderr } = await kiseki([...args, "--json"]);
  expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
  return stdout
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line) as T);
}

interface Info {
  inode: number;
  fileId: string;
  memoryBytes: number;
}

test("info shows a file's chunks, its deduplication, and how much of it is in memory", async () => {
  await runOk("dd", ["if=/dev/urandom", `of=${at("once")}`, "bs=1M", "count=8"]);
  await runOk("bash", ["-c", `cat ${at("once")} ${at("once")} > ${at("twice")}`]);
  await runOk("dd", [`if=${at("twice")}`, "of=/dev/null", "bs=1M"]);
  const [info] = await responses<Info>(["info", at("twice")]);
  expect(info).toMatchObject({
    path: at("twice"),
    namespace: "default",
    type: "file",
    size: String(16 * MIB),
    allocatedBytes: 16 * MIB,
    regions: 1,
    chunks: 2,
    chunkBytes: 8 * MIB,
    repeatedBytes: 8 * MIB,
    dirtyBytes: 0,
    staged: null,
  });
  expect(info?.inode).toBe(Number(await runOk("stat", ["-c", "%i", at("twice")])));
  expect(info?.fileId).toMatch(/^[0-9a-f]{32}$/);
  expect(info?.memoryBytes).toBe(8 * MIB);
  await kiseki(["cache", "wipe", mount.path]);
  expect((await responses<Info>(["info", at("twice")]))[0]).toMatchObject({ memoryBytes: 0, diskBytes: 0, fileId: info?.fileId });
});

test("info shows small files, directories, links and staged files; a missing path does not fail the others", async () => {
  await runOk("mkdir", ["-p", at("set/inner")]);
  await runOk("bash", ["-c", `echo small > ${at("set/small")}; ln -s small ${at("set/link")}`]);
  expect(await responses(["info", at("set"), at("set/small"), at("set/link")])).toMatchObject([
    { type: "folder", entries: 3, staged: null },
    { type: "file", size: "6", chunks: 0, inlineBytes: 6 },
    { type: "symlink", size: "5" },
  ]);
  expect((await kiseki(["info", at("set")])).stdout).toStartWith(`${at("set")}  directory`);
  await runOk("dd", ["if=/dev/urandom", `of=${at("set/big")}`, "bs=1M", "count=1"]);
  expect((await kiseki(["stage", "--dataset", "/set", "--cache-dir", mount.cacheDir])).status).toBe(0);
  expect(await responses(["info", at("set/big")])).toMatchObject([{ staged: "/set", diskBytes: MIB }]);

  const some = await kiseki(["info", at("none"), at("set/small")]);
  expect(some).toMatchObject({ status: 1, stderr: `kiseki: ${at("none")}: no such file or directory\n` });
  expect(some.stdout).toStartWith(`${at("set/small")}  file\n  inode `);
  expect((await kiseki(["info", "/etc/passwd"])).stderr).toContain("not in a kiseki mount");
});

test("[STAGE-17] a file whose writes are still buffered when staging starts is staged, unless it is open for writing", async () => {
  await runOk("mkdir", [at("fresh")]);
  // In its own process: a child of this one would close the inherited descriptor, which flushes the file.
  const script = `import os, sys; os.write(os.open(sys.argv[1], os.O_WRONLY | os.O_CREAT), os.urandom(${MIB})); print(flush=True); input()`;
  await using writer = Bun.spawn(["python3", "-c", script, at("fresh/open")], { stdin: "pipe" });
  await writer.stdout.getReader().read();
  await runOk("sh", ["-c", `head -c ${MIB} /dev/urandom > "$0"`, at("fresh/closed")]);
  expect((await kiseki(["stage", "--dataset", "/fresh", "--cache-dir", mount.cacheDir])).status).toBe(0);
  expect(await responses(["info", at("fresh/closed"), at("fresh/open")])).toMatchObject([
    { staged: "/fresh", diskBytes: MIB },
    { staged: null, diskBytes: MIB },
  ]);
});

test("a pipe gets all of a long output, however late it is read", async () => {
  const script = `"$0" info --json $(yes ${at("set")} | head -n 400) | { read -r first; sleep 1; wc -l; }`;
  expect(await runOk("bash", ["-o", "pipefail", "-c", script, KISEKI])).toBe("399\n");
});

test("du counts hard-linked files once, and distinguishes holes from stored data", async () => {
  await runOk("mkdir", ["-p", at("tree/a/b")]);
  await runOk("dd", ["if=/dev/urandom", `of=${at("tree/a/file")}`, "bs=1M", "count=2"]);
  await runOk("ln", [at("tree/a/file"), at("tree/a/b/again")]);
  await runOk("truncate", ["-s", "10M", at("tree/hole")]);
  expect(await responses(["du", "--depth", "1", at("tree")])).toEqual([
    { path: at("tree/a"), bytes: 2 * MIB, storedBytes: 2 * MIB, files: 1, folders: 2 },
    { path: at("tree"), bytes: 12 * MIB, storedBytes: 2 * MIB, files: 2, folders: 3 },
  ]);
  expect((await kiseki(["du", "-h", at("tree")])).stdout).toBe(
    `    SIZE   STORED  FILES  DIRS  PATH\n12.0 MiB  2.0 MiB      2     3  ${at("tree")}\n`,
  );
  expect((await kiseki(["du", "-d", "x", at("tree")])).status).toBe(2);
});

test("du --by-owner sums a tree for each user and each group, the largest first", async () => {
  await runOk("mkdir", [at("owned")]);
  const script = "head -c 1M /dev/urandom > a; head -c 2M /dev/urandom > b; ln b c; chown 54321:0 b; chown 0:54322 a";
  await runOk("bash", ["-ec", script], { cwd: at("owned") });
  const of = (mib, folders) => ({ path: at("owned"), bytes: mib * MIB, storedBytes: mib * MIB, files: 1, folders });
  expect(await responses(["du", "--by-owner", at("owned")])).toEqual([
    { kind: "user", id: 54321, name: null, ...of(2, 0) },
    { kind: "user", id: 0, name: "root", ...of(1, 1) },
    { kind: "group", id: 0, name: "root", ...of(2, 1) },
    { kind: "group", id: 54322, name: null, ...of(1, 0) },
  ]);
  expect((await kiseki(["du", "--by-owner", "-h", at("owned")])).stdout).toMatch(/ OWNER +PATH\n2\.0 MiB +2\.0 MiB +1 +0 +user 54321 +\//);
  expect((await kiseki(["du", "--by-owner", "-d", "1", at("owned")])).status).toBe(2);
});

test("quota shows the usage and the limit, with and without a mount", async () => {
  await runOk("dd", ["if=/dev/urandom", `of=${at("counted")}`, "bs=1M", "count=1", "conv=fsync"]);
  expect((await kiseki(["tenant", "limit", "t", "--bytes", "1G", "--data-dir", node.dataDir])).status).toBe(0);
  const byNode = ["quota", "--data-addr", node.addr, "--credentials", await node.credentials("t")];
  const timeout = performance.now() + 30_000;
  interface Told {
    bytes: { used: number; limit: number | null };
  }
  // A running node reads its limits again within a moment.
  let told = (await responses<Told>(byNode))[0];
  while (told?.bytes.limit === null && performance.now() < timeout) told = (await responses<Told>(byNode))[0];
  expect(told).toMatchObject({ tenant: "t", bytes: { limit: 1024 * MIB }, inodes: { limit: null }, namespaces: { used: 1, limit: null } });
  expect(told?.bytes.used).toBeGreaterThan(MIB);
  const { status, stdout } = await kiseki(["quota", mount.path]);
  expect(status).toBe(0);
  expect(stdout).toMatch(/^tenant t +USED +LIMIT +SHARE\nbytes +[\d.]+ MiB +1\.0 GiB +[\d.]+ %\n/);
  expect((await kiseki(["quota"])).status).toBe(2);
});
