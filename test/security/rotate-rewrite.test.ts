/** kiseki tenant rotate --rewrite re-encrypts data from earlier data keys with the newest one, while mounts keep running. */

import { Database } from "bun:sqlite";
import { afterEach, expect, test } from "bun:test";
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import {
  cleanEnvironment,
  cleanUp,
  Dialog,
  KISEKI,
  onCleanUp,
  run,
  runOk,
  TestMount,
  TestNode,
  tempDirectory,
} from "../support/harness.ts";
import { openBehindSums } from "../support/node/corrupt-shard.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { createTree, describeTree } from "../support/posix/trees.ts";
import { failureText } from "../support/usage.ts";

afterEach(cleanUp);

const TIMEOUT_MS = 120_000;

async function rotateArgs(node: TestNode, ...more: string[]): Promise<string[]> {
  return ["tenant", "rotate", "t", "--data-addr", node.addr, "--credentials", await node.credentials("t"), ...more];
}

async function rewrite(node: TestNode, ...more: string[]) {
  const { status, stdout, stderr } = await run(KISEKI, await rotateArgs(node, "--rewrite", "--json", ...more), { timeoutMs: TIMEOUT_MS });
  return { status, stderr, result: JSON.parse(stdout) as { records: number; chunks: number; epoch: number } };
}

/** Mounts start using a new key at once. */
async function startNode(...args: string[]): Promise<TestNode> {
  const node = await TestNode.start({ args });
  await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=200", "--data-dir", node.dataDir]);
  return node;
}

/** Counts a stopped node's inode and entry records by epoch. The epoch follows a record's version byte. */
function storedEpochs(node: TestNode): Record<number, number> {
  using db = new Database(join(node.dataDir, "tenants", "t", "namespaces", "default", "shard.db"));
  const counts: Record<number, number> = {};
  for (const { value } of db
    .query<{ value: Uint8Array }, []>("SELECT value FROM records WHERE substr(key, 1, 1) IN (x'01', x'02')")
    .all()) {
    const epoch = new DataView(value.buffer, value.byteOffset).getUint32(1);
    counts[epoch] = (counts[epoch] ?? 0) + 1;
  }
  return counts;
}

const chunkNames = (node: TestNode): string[] => [...new Bun.Glob("*/*").scanSync(join(node.dataDir, "tenants", "t", "chunks"))];

/** Makes the same changes in $1 and $2 until a file `stop` appears, and for six rounds at least. They contend with another mount's commits. */
const WRITER = `
for ((i = 0; ; i++)); do
  [ -e "$2/../stop" ] && ((i > 5)) && break
  for root in "$1" "$2"; do
    cd "$root" || exit 1
    echo "line $i" >> log || exit 1
    dd if=/dev/zero of=big bs=1000 count=90 seek=$((i * 37 % 20000)) conv=notrunc status=none || exit 1
    head -c $((i * 311 % 90000)) big > "new-$((i % 7))" || exit 1
    mv "new-$((i % 7))" "moved-$((i % 5))" || exit 1
    setfattr -n user.round -v "$i" log || exit 1
    rm -f "moved-$(((i + 2) % 5))" || exit 1
    ln -f log "link-$((i % 3))" || exit 1
    [ $((i % 4)) = 0 ] && { truncate -s $((i * 4099 % 3000000)) shrinks || exit 1; }
  done
done
echo "$i"
`;

const SUMS = ["-c", "find . -type f -print0 | LC_ALL=C sort -z | xargs -0 cksum; getfattr -d -m user log; stat -c '%h %s' *"];

test("[CRED-7] a mounted tree is re-encrypted under a concurrent writer: the tree is unchanged, and nothing uses the first key", async () => {
  const node = await startNode();
  const local = join(tempDirectory("rewrite-"), "tree");
  await createTree(local);
  const mount = await TestMount.mount(node);
  await runOk("cp", ["-a", local, join(mount.path, "tree")]);
  // Several 64 MiB regions with holes between them, two files that share chunks, and a file that stays open.
  const PREPARE = `
    head -c 9000000 /dev/urandom > twin-1; cp twin-1 twin-2; cp twin-? "$1"
    for at in 0 70 71 193; do
      for to in . "$1"; do dd if=twin-1 of="$to/sparse" bs=1M seek=$at count=5 conv=notrunc status=none; done
    done
    mkdir written; head -c 20000000 /dev/urandom > written/big; echo first > written/log; sync .`;
  const originals = tempDirectory("originals-");
  await runOk("bash", ["-e", "-c", PREPARE, "prepare", originals], { cwd: mount.path });
  const copy = join(local, "..", "written");
  await runOk("cp", ["-a", join(mount.path, "written"), copy]);
  const tree = await describeTree(join(mount.path, "tree"));
  expect(tree).toBe(await describeTree(local));
  const blocks = await runOk("stat", ["-c", "%b", "sparse"], { cwd: mount.path });

  const writer = run("bash", ["-c", WRITER, "writer", join(mount.path, "written"), copy], { timeoutMs: TIMEOUT_MS });
  await until(() => existsSync(join(copy, "link-0")), "the writer's first round");
  const first = await rewrite(node);
  writeFileSync(join(copy, "..", "stop"), "");
  const written = await writer;
  expect(first).toMatchObject({
    status: 0,
    stderr: "",
    result: { tenant: "t", isNewKey: true, isInterrupted: false, epoch: 2, skipped: [], isComplete: true },
  });
  expect(first.result.records).toBeGreaterThan(700);
  expect(first.result.chunks).toBeGreaterThan(8);
  expect(written).toMatchObject({ status: 0, stderr: "" });
  expect(Number(written.stdout)).toBeGreaterThan(5);

  const same = async (mounted: TestMount): Promise<void> => {
    expect(await describeTree(join(mounted.path, "tree"))).toBe(tree);
    for (const name of ["twin-1", "twin-2", "sparse"]) await runOk("cmp", [join(mounted.path, name), join(originals, name)]);
    expect(await runOk("stat", ["-c", "%b", "sparse"], { cwd: mounted.path })).toBe(blocks);
    expect(await runOk("bash", SUMS, { cwd: join(mounted.path, "written") })).toBe(await runOk("bash", SUMS, { cwd: copy }));
  };
  await same(mount);
  expect(mount.log()).not.toMatch(/damaged|corrupt|invalid response|"level":50/);
  await mount.unmount();
  const again = await TestMount.mount(node);
  await same(again);

  expect(await rewrite(node)).toMatchObject({
    status: 0,
    result: { isNewKey: false, epoch: 2, records: 0, chunks: 0, bytes: 0, skipped: [], isComplete: true },
  });
  await again.unmount();
  await node.stop();
  expect(Object.keys(storedEpochs(node))).toEqual(["2"]);
});

test("[CRED-14] a killed rewrite resumes, and afterwards no intermediate data key is needed", async () => {
  const node = await startNode();
  const mount = await TestMount.mount(node);
  const fill = (name: string) => [
    "-e",
    "-c",
    `for i in 1 2 3 4 5 6; do head -c 3000000 /dev/urandom > ${name}$i; ln -s $i ${name}-link$i; done; sync .`,
  ];
  await runOk("bash", fill("a"), { cwd: mount.path });
  await runOk(KISEKI, await rotateArgs(node));
  await until(() => mount.log().includes("a new data key is in use"), "the mount to load the second key");
  await runOk("bash", fill("b"), { cwd: mount.path });
  await runOk("setfattr", ["-n", "user.of", "-v", "epoch 2", "b1"], { cwd: mount.path });
  await runOk(KISEKI, await rotateArgs(node));
  const SUM = ["-c", "cksum ?[1-6]; readlink *-link*; getfattr -d b1"];
  const sums = await runOk("bash", SUM, { cwd: mount.path });

  const before = new Set(chunkNames(node));
  const child = Bun.spawn([KISEKI, ...(await rotateArgs(node, "--rewrite", "--rate", "3M"))], {
    env: cleanEnvironment(),
    stdio: ["ignore", "ignore", "ignore"],
  });
  onCleanUp({ end: () => child.kill("SIGKILL"), endNow: () => child.kill("SIGKILL") });
  // At 3 MiB/s, each of the twelve files takes a second. Four are rewritten at once, so a fifth chunk proves a commit.
  await until(() => chunkNames(node).filter((name) => !before.has(name)).length >= 5, "a part of the rewrite");
  expect(child.exitCode).toBe(null);
  child.kill("SIGKILL");
  await child.exited;
  await node.stop();
  const { 1: first = 0, 2: second = 0, 3: third = 0 } = storedEpochs(node);
  expect(first + second).toBeGreaterThan(10);
  expect(third).toBeGreaterThan(1);
  await node.restart();
  expect(await runOk("bash", SUM, { cwd: mount.path })).toBe(sums);

  const rest = await rewrite(node);
  expect(rest).toMatchObject({ status: 0, stderr: "", result: { isNewKey: false, epoch: 3, skipped: [], isComplete: true } });
  expect(rest.result.chunks).toBeGreaterThan(0);
  expect(rest.result.chunks).toBeLessThan(12);
  expect(await runOk("bash", SUM, { cwd: mount.path })).toBe(sums);
  await mount.unmount();
  await node.stop();
  expect(Object.keys(storedEpochs(node))).toEqual(["3"]);
  {
    using db = openBehindSums(join(node.dataDir, "node.db"));
    expect(db.run("DELETE FROM keys WHERE tenant = 't' AND epoch = 2").changes).toBe(1);
  }
  await node.restart();
  const without = await TestMount.mount(node);
  expect(await runOk("bash", SUM, { cwd: without.path })).toBe(sums);
  await without.unmount();
});

/**
 * Holds open the files to be rewritten. After a line of input, when their old chunks are gone, it reads, shares and writes through the same
 * descriptors.
 */
const HOLDER = `
import os, sys
held = [os.open(n, os.O_RDWR) for n in ("read", "shared", "written", "deleted")]
for fd in held: os.pread(fd, 10, 0)
os.unlink("deleted")
print("held", flush=True)
sys.stdin.readline()
def whole(fd):
    parts = []
    while part := os.pread(fd, 1 << 20, sum(map(len, parts))): parts.append(part)
    return b"".join(parts)
to = os.open("copy", os.O_RDWR | os.O_CREAT)
done = 0
while count := os.copy_file_range(held[1], to, 9000000, done, done): done += count
os.pwrite(held[2], b"new", 5000000)
os.fsync(held[2])
for fd in (held[0], to, held[2], held[3]): print(__import__("hashlib").sha256(whole(fd)).hexdigest(), flush=True)
`;

test("[CRED-7] open files keep working when their chunks have been rewritten and deleted", async () => {
  const node = await startNode("--gc-grace", "1");
  const mount = await TestMount.mount(node, { args: ["-o", "cache_mode=bypass"] });
  const directory = tempDirectory("rewrite-");
  const PREPARE = `for n in read shared written deleted; do head -c 9000000 /dev/urandom > "$1/$n"; cp "$1/$n" .; done; sync .`;
  await runOk("bash", ["-e", "-c", PREPARE, "prepare", directory], { cwd: mount.path });
  const holder = new Dialog("bash", ["-c", 'cd "$1" && exec python3 -c "$2"', "holder", mount.path, HOLDER]);
  expect(await holder.line()).toBe("held");
  expect(await rewrite(node)).toMatchObject({ status: 0, result: { skipped: [], isComplete: true } });
  const gc = ["gc", "--data-addr", node.addr, "--credentials", await node.credentials("t"), "--json"];
  await until(async () => JSON.parse(await runOk(KISEKI, gc)).keptChunks === 0, "the old chunks to be collected");
  holder.say("go");
  await runOk("bash", ["-c", "printf new | dd of=written bs=1 seek=5000000 conv=notrunc status=none"], { cwd: directory });
  for (const name of ["read", "shared", "written", "deleted"]) {
    expect(`${name} ${await holder.line()}`).toBe(`${name} ${(await runOk("sha256sum", [join(directory, name)])).slice(0, 64)}`);
  }
  expect(await holder.end()).toBe("");
  await mount.unmount();
});

test("[CRED-14] an interrupted rewrite finishes its current work, and prints how to resume", async () => {
  const node = await startNode();
  const mount = await TestMount.mount(node);
  await runOk("bash", ["-e", "-c", "for i in 1 2 3 4 5 6 7 8; do head -c 3000000 /dev/urandom > $i; done; sync ."], { cwd: mount.path });
  const child = Bun.spawn([KISEKI, ...(await rotateArgs(node, "--rewrite", "--rate", "500K"))], {
    env: cleanEnvironment(),
    stdio: ["ignore", "pipe", "pipe"],
  });
  onCleanUp({ end: () => child.kill("SIGKILL"), endNow: () => child.kill("SIGKILL") });
  // The first line of progress comes after 5 s, and all would take 45.
  const line = await child.stderr.getReader().read();
  expect(Buffer.from(line.value ?? []).toString()).toMatch(/^kiseki: tenant t: pass 1: \d of 9 inodes, /);
  child.kill("SIGINT");
  const stdout = await new Response(child.stdout).text();
  expect(await child.exited).toBe(1);
  expect(stdout).toMatch(
    /^kiseki: tenant t: [^\n]* moved to the new data key, epoch 2; interrupted; run the same command again to resume\n$/,
  );
  expect(await rewrite(node)).toMatchObject({ status: 0, result: { isComplete: true } });
  await mount.unmount();
});

test("[CRED-14] corrupt files are reported and skipped, and do not stop the rewrite", async () => {
  const node = await startNode();
  const mount = await TestMount.mount(node);
  await runOk("bash", ["-e", "-c", "echo good > good; echo bad > bad; head -c 3000000 /dev/urandom > lost; sync ."], { cwd: mount.path });
  const inoOf = async (name: string) => Number(await runOk("stat", ["-c", "%i", name], { cwd: mount.path }));
  const ino = await inoOf("bad");
  const lost = await inoOf("lost");
  await mount.unmount();
  await node.stop();
  const key = Buffer.alloc(10);
  key[0] = 1;
  key.writeBigUInt64BE(BigInt(ino), 1);
  {
    using db = openBehindSums(join(node.dataDir, "tenants", "t", "namespaces", "default", "shard.db"));
    const row = db.query<{ value: Uint8Array }, [Uint8Array]>("SELECT value FROM records WHERE key = ?").get(key);
    const value = row?.value ?? new Uint8Array();
    value[value.length - 1] = (value.at(-1) ?? 0) ^ 1;
    db.run("UPDATE records SET value = ? WHERE key = ?", [value, key]);
  }
  // The only chunk.
  await runOk("find", [join(node.dataDir, "tenants", "t", "chunks"), "-type", "f", "-size", "+1M", "-delete"]);
  await node.restart();
  const args = await rotateArgs(node, "--rewrite");
  expect(await run(KISEKI, args, { timeoutMs: TIMEOUT_MS })).toMatchObject({
    status: 1,
    stdout: expect.stringMatching(
      /^kiseki: tenant t: [1-9]\d* records and 0 chunks \(0 B\) moved to the new data key, epoch 2; 2 inodes skipped\n$/,
    ),
    stderr: expect.stringContaining(
      [ino, lost].map((one) => `kiseki: inode ${one} of namespace default was skipped: it is corrupt and was left unchanged\n`).join(""),
    ),
  });
  const after = await TestMount.mount(node);
  expect(await runOk("cat", ["good"], { cwd: after.path })).toBe("good\n");
  expect(await run("cat", ["bad"], { cwd: after.path })).toMatchObject({ status: 1 });
  await after.unmount();
});

test("conflicting options and invalid rates are refused before any work starts", async () => {
  const node = await startNode();
  for (const [more, said] of [
    [["--json"], "--json needs --rewrite"],
    [["--rewrite", "--rate", "fast"], "--rate fast: expected bytes per second, 64K or more, such as 20M"],
  ] as const) {
    expect(await run(KISEKI, await rotateArgs(node, ...more))).toMatchObject({
      status: 2,
      stderr: expect.stringMatching(failureText(said, { hasUsage: said.includes("needs") })),
    });
  }
});

test("[CRED-15] a namespace without space for its re-encrypted data is skipped and named, and the others are rewritten", async () => {
  await using node = await startNode();
  const own = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  const names = ["a-full", "b-snapshot", "c-free"];
  for (const name of names) await runOk(KISEKI, ["namespace", "create", name, ...own]);
  const mount = await TestMount.mount(node, { namespace: "all" });
  for (const name of names) await runOk("sh", ["-c", `head -c 6M /dev/urandom > ${name}/f; sync ${name}/f`], { cwd: mount.path });
  await runOk(KISEKI, ["snapshot", "create", join(mount.path, "b-snapshot"), "v1"]);
  await mount.unmount();
  const operator = ["--data-addr", node.addr, "--ca", join(node.dataDir, "pki"), "--json"];
  const limit = async (name: string, ...more: string[]) =>
    JSON.parse(await runOk(KISEKI, ["tenant", "limit", "t", "--namespace", name, ...more, ...operator])).used.bytes;
  const limited = names.slice(0, 2);
  // Without a snapshot, the space for one chunk would do.
  const used = await Promise.all(limited.map((name) => limit(name, "--bytes", name.includes("snap") ? "11M" : "9M")));
  const { status, stdout, stderr } = await run(KISEKI, await rotateArgs(node, "--rewrite"));
  expect({ status, stdout }).toEqual({ status: 1, stdout: expect.stringMatching(/; 2 namespaces skipped\n$/) });
  expect(stderr.match(/(?<=^kiseki: namespace )\S+(?= was skipped: .* quota)/gm)).toEqual(limited);
  expect(await Promise.all(limited.map((name) => limit(name, "--bytes", "13M")))).toEqual(used);
  // Two chunks of each skipped namespace remain.
  expect(await rewrite(node)).toMatchObject({ status: 0, result: { chunks: 4, overQuota: [] } });
});

test("[CRED-7] the key epoch of a tenant's first grant does not count as a rotation", async () => {
  await using node = await TestNode.start();
  await runOk(KISEKI, ["policy", "set", "--data-dir", node.dataDir, "key_health_interval_ms=1000"]);
  await issueGrantFile(node, await node.credentials("t"), "--read-only");
  const result = JSON.parse(await runOk(KISEKI, await rotateArgs(node, "--rewrite", "--json")));
  expect(result).toMatchObject({ isNewKey: true, epoch: 10_002, records: 1 });
});

test("[BACKUP-16] a backup after a rewrite has no record under the earlier key, and the rewrite counts deleted namespaces", async () => {
  const node = await startNode();
  const connection = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  const source = tempDirectory("source-");
  const sync = (ns: string) => runOk(KISEKI, ["sync", `${source}/`, `kiseki://${ns}/`, "--delete", ...connection]);
  const backUp = async (to = tempDirectory("backups-")): Promise<string> => {
    await runOk(KISEKI, ["backup", "--data-dir", node.dataDir, "--to", to]);
    await runOk(KISEKI, ["restore", "--from", to, "--check"]);
    return join(to, ...new Bun.Glob("points/*/tenants/t/namespaces/default/shard.db").scanSync(to));
  };
  for (let i = 0; i < 60; i++) writeFileSync(join(source, `${i}`), "x".repeat(100 * i));
  await runOk(KISEKI, ["namespace", "create", "gone", ...connection]);
  for (const ns of ["default", "gone"]) await sync(ns);
  await runOk(KISEKI, ["namespace", "delete", "gone", "--force", ...connection]);
  using before = new Database(await backUp());
  await runOk("sh", ["-c", "rm [135]?"], { cwd: source });
  await sync("default");
  expect(await runOk(KISEKI, await rotateArgs(node, "--rewrite"))).toContain("only name hashes and 1 deleted namespace still use");
  const after = readFileSync(await backUp());
  const tags = before.query("SELECT substr(value, -16) FROM records").values().flat();
  expect(tags.length).toBeGreaterThan(120);
  expect(tags.filter((tag) => after.includes(tag))).toEqual([]);
});
