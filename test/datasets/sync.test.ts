/** kiseki sync as users run it. sync-random.test.ts compares its results with rsync's, and src/client/sync/sync.test.ts has the races. */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { existsSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { mountImage, smallDisk } from "../support/node/disk.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { createTree, describeTree } from "../support/posix/trees.ts";
import { ALICE, runAs, runOkAs } from "../support/posix/users.ts";

const TIMEOUT_MS = 180_000;
setDefaultTimeout(TIMEOUT_MS);
afterAll(cleanUp);

const MIB = 1024 * 1024;
let node: TestNode;
let mount: TestMount;
let env: Record<string, string>;
let tree: string;
beforeAll(async () => {
  node = await TestNode.start();
  env = { KISEKI_DATA_ADDR: node.addr, KISEKI_CREDENTIALS: await node.credentials("t") };
  mount = await TestMount.mount(node, { args: ["-o", "trash_days=1"] });
  tree = join(tempDirectory("tree-"), "tree");
  await createTree(tree);
});

const sync = (...args: string[]) => run(KISEKI, ["sync", ...args], { env });
const shell = (cwd: string, script: string) => runOk("bash", ["-ec", script], { cwd, env, timeoutMs: TIMEOUT_MS });

async function summaryOf(...args: string[]) {
  const lines = await runOk(KISEKI, ["sync", ...args, "--json"], { env });
  return JSON.parse(lines.trimEnd().split("\n").at(-1) as string);
}

async function directoryWith(script: string): Promise<string> {
  const path = tempDirectory("source-");
  await shell(path, script);
  return path;
}

test("[SYNC-1, SYNC-6] an import survives a crash of the node, a running mount sees it, and a second run sends nothing", async () => {
  await using own = await TestNode.start();
  const connection = ["--data-addr", own.addr, "--credentials", await own.credentials("t")];
  expect((await sync(tree, "kiseki://default/a/b", ...connection)).stdout).toMatch(
    /^kiseki: 272 files, .*: 272 copied \(.*\), 0 updated, 0 deleted in /,
  );
  await own.restart("SIGKILL");
  const exported = join(tempDirectory("export-"), "new/tree");
  await summaryOf("kiseki://default/a/b/", exported, "--verify", ...connection);
  expect(await describeTree(exported)).toBe(await describeTree(tree));

  await shell(mount.path, "mkdir seen; echo old > seen/size-1; cat seen/size-1; ls seen");
  await summaryOf(`${tree}/`, "kiseki://default/seen");
  expect(await describeTree(join(mount.path, "seen"))).toBe(await describeTree(tree));
  expect(await summaryOf(tree, "kiseki://default/seen")).toMatchObject({ files: 272, copied: 0, copiedBytes: 0, updated: 0 });
});

test("[SYNC-4] --delete refuses an empty source, and moves files to the trash", async () => {
  const source = await directoryWith("mkdir d; echo precious > d/file");
  await summaryOf(source, "kiseki://default/pruned");
  await shell(source, "rm -r d");
  const config = await directoryWith("mkdir kiseki; echo 'trash_days = 1' > kiseki/config.toml");
  expect(await sync(source, "kiseki://default/pruned", "--delete")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("add --force"),
  });
  const planned = await sync(source, "kiseki://default/pruned", "--delete", "--force", "-n");
  expect(planned.stdout).toContain("delete d/file\ndelete d/\n");
  await runOk(KISEKI, ["sync", source, "kiseki://default/pruned", "--delete", "--force"], { env: { ...env, XDG_CONFIG_HOME: config } });
  expect(await shell(mount.path, `ls pruned; "${KISEKI}" trash restore "$PWD/pruned/d" >&2; cat pruned/d/file`)).toBe("precious\n");
});

test("[SYNC-2] SIGINT ends a run inside a large file, and the next one continues", async () => {
  const source = tempDirectory("large-");
  writeFileSync(join(source, "large"), randomBytes(64 * MIB));
  const destination = join(tempDirectory("copy-"), "new");
  const child = Bun.spawn([KISEKI, "sync", source, destination, "--bwlimit", "4M"], { env: cleanEnvironment(), stderr: "pipe" });
  // A temporary file can be renamed between the listing and its stat.
  const sizeOf = (name: string): number => statSync(join(destination, name), { throwIfNoEntry: false })?.size ?? 0;
  await until(() => existsSync(destination) && readdirSync(destination).some((name) => sizeOf(name) >= 4 * MIB), "the first part");
  expect(statSync(destination).mode & 0o777).toBe(0o700);
  child.kill("SIGINT");
  expect([await child.exited, await child.stderr.text()]).toEqual([1, expect.stringContaining("run the same command again to resume")]);
  expect((await summaryOf(source, destination, "--verify")).copiedBytes).toBeLessThanOrEqual(60 * MIB);
  expect(readdirSync(destination)).toEqual(["large"]);
});

test("[SYNC-4] a user without root, HOME or a cache copies what it can read, and is told the rest", async () => {
  const home = tempDirectory("alice-");
  await shell(
    home,
    `cp "$KISEKI_CREDENTIALS" t.json; mkdir -p in/fixed out; cd in; echo 1 > fixed/file; echo 2 > setuid; echo 3 > $'secret\\e[2J'`,
  );
  await shell(
    home,
    "chmod 600 in/secret*; chmod 6755 in/setuid; setfattr -n user.a -v 1 in/fixed/file; chmod 444 in/fixed/file; chmod 555 in/fixed",
  );
  await shell(home, `chown ${ALICE.uid} t.json out; chmod 755 .`);
  const connection = `--data-addr ${node.addr} --credentials t.json`;
  const imported = await runAs(ALICE, home, `unset HOME; kiseki sync in kiseki://default/alice --delete ${connection}`);
  expect(imported.status).toBe(1);
  expect(imported.stderr).toContain("kiseki: in/secret\\x1b[2J: permission denied\n");
  expect(imported.stderr).toContain("1 failure; nothing was deleted");

  const exportAgain = () => runOkAs(ALICE, home, `kiseki sync kiseki://default/alice out --delete --verify ${connection}`);
  await exportAgain();
  expect(await shell(home, "stat -c '%a %u' out/setuid out/fixed")).toBe(`755 ${ALICE.uid}\n555 ${ALICE.uid}\n`);
  expect(await exportAgain()).toContain("0 copied (0 B), 0 updated");
  await shell(join(mount.path, "alice/fixed"), "echo new > new; mv file renamed; setfattr -n user.a -v 2 renamed");
  await exportAgain();
  expect(await shell(home, "ls out/fixed; stat -c %a out/fixed; getfattr --only-values -n user.a out/fixed/renamed")).toBe(
    "new\nrenamed\n555\n2",
  );
});

test("a grant limits both sides", async () => {
  const source = await directoryWith("echo first > file");
  await summaryOf(source, "kiseki://default/granted");
  await runOk(KISEKI, ["snapshot", "create", mount.path, "v1"]);
  await shell(mount.path, "echo second > granted/file");
  const { file } = await issueGrantFile(node, env.KISEKI_CREDENTIALS, "--namespace", "default@v1");
  const granted = (from: string, to: string) => sync(from, to, "--credentials-command", `cat ${file}`);
  const copy = tempDirectory("copy-");
  expect(await granted("kiseki://default@v1/granted", copy)).toMatchObject({ status: 0, stderr: "" });
  expect(await shell(copy, "cat file")).toBe("first\n");
  expect(await granted(source, "kiseki://default/granted")).toMatchObject({ status: 4, stderr: expect.stringContaining("read-only") });
  expect(await granted("kiseki://other", copy)).toMatchObject({ status: 4, stderr: expect.stringContaining("not in this grant") });
});

test("a full quota or disk ends the run with one line, and the run resumes when there is space", async () => {
  const source = await directoryWith("for i in $(seq 12); do head -c 5M /dev/urandom > $i; done");
  await runOk(KISEKI, ["namespace", "create", "small"], { env });
  const limit = (bytes: string) =>
    runOk(KISEKI, [
      "tenant",
      "limit",
      "t",
      "--namespace",
      "small",
      "--bytes",
      bytes,
      "--data-addr",
      node.addr,
      "--ca",
      join(node.dataDir, "pki"),
    ]);
  await limit("20M");
  const oneLine = (pattern: string) => ({
    status: 1,
    stderr: expect.stringMatching(`^(kiseki: sync: .*\n)*kiseki: .*${pattern}.* to resume\n$`),
  });
  expect(await sync(source, "kiseki://small")).toMatchObject(oneLine("quota"));
  await limit("1G");
  expect(await summaryOf(source, "kiseki://small", "--verify")).toMatchObject({ files: 12, failures: 0 });
  expect(await sync("kiseki://small", await smallDisk("32M"))).toMatchObject(oneLine("no space left"));
});

test("a destination that stores only seconds gets no second copy", async () => {
  const directory = tempDirectory("coarse-");
  const disk = join(directory, "disk");
  await shell(directory, "truncate -s 16M image; mkfs.ext4 -q -I 128 image 2> /dev/null; mkdir disk");
  await mountImage(join(directory, "image"), disk);
  const unmount = () => void Bun.spawnSync(["umount", "-l", disk]);
  onCleanUp({ end: unmount, endNow: unmount });
  const source = await directoryWith("echo x > file; touch -d @1000.5 file .");
  await summaryOf(source, join(disk, "copy"), "--verify");
  expect(await summaryOf(source, join(disk, "copy"))).toMatchObject({ copied: 0, updated: 0 });
});

test("a mount can be either side, but not overlap the other", async () => {
  const source = await directoryWith("mkdir d; echo x > d/file; ln d/file link; ln -s d symlink");
  await summaryOf(source, join(mount.path, "through"), "--verify");
  await summaryOf(join(mount.path, "through"), "kiseki://default/back", "--verify");
  expect(await describeTree(join(mount.path, "back"))).toBe(await describeTree(source));
  for (const pair of [
    [join(mount.path, "through"), "kiseki://default/through/d"],
    ["kiseki://default/through", mount.path],
  ])
    expect(await sync(...pair, "--delete")).toMatchObject({ status: 2, stderr: expect.stringContaining("overlap") });
});

test("a terminal shows files, bytes, rate and time left", async () => {
  const source = await directoryWith("for i in $(seq 30); do head -c 100K /dev/urandom > $i; done");
  const command = `stty cols 120; ${KISEKI} sync ${source} ${tempDirectory("copy-")} --bwlimit 1M`;
  const shown = await runOk("script", ["-qec", command, "/dev/null"]);
  expect(shown).toMatch(/\[#+\.+\] \d+\/30 files, [\d.]+ [KM]iB\/2\.9 MiB, [\d.]+ [KM]iB\/s, [\d.]+ s left/);
});

test("--json has an object for each change and failure, with names that are not UTF-8", async () => {
  const source = await directoryWith("mkdir .kiseki; printf abc > $'\\xff'");
  await runOk(KISEKI, ["namespace", "create", "json"], { env });
  const { status, stdout } = await sync(source, "kiseki://json", "--json");
  const objects = stdout
    .trimEnd()
    .split("\n")
    .map((line) => JSON.parse(line));
  expect(status).toBe(1);
  expect(objects).toContainEqual({ action: "copy", path: "\udcff", type: "file", bytes: 3 });
  expect(objects).toContainEqual({ action: "fail", path: ".kiseki", side: "destination", error: expect.stringContaining("reserved") });
  expect(objects.at(-1)).toMatchObject({ action: "summary", copied: 1, failures: 1 });
});

test("[SYNC-3] the tasks of the Slurm array in docs/use/DATASETS.md import the whole tree", async () => {
  const cwd = await directoryWith(`mkdir bin lustre; cp -a ${tree} lustre/imagenet; ln -s ${KISEKI} bin/kiseki`);
  const blocks = Array.from(
    readFileSync(join(import.meta.dir, "../../docs/use/DATASETS.md"), "utf8").matchAll(/^```sh\n(.*?)^```/gms),
    ([, text]) => text.replaceAll(" /mnt/lustre/", " lustre/"),
  );
  const array = blocks.find((text) => text.includes("#SBATCH"));
  const script = (text: string) => shell(cwd, `PATH=$PWD/bin:$PATH\n${text}`);
  await script("kiseki namespace create datasets");
  const length = Number(/--array=1-(\d+)/.exec(array)[1]);
  await Promise.all(Array.from({ length }, (_, i) => script(`SLURM_ARRAY_TASK_ID=${i + 1}\n${array}`)));
  await script("kiseki snapshot create v1 --namespace datasets");
  await script("kiseki sync kiseki://datasets@v1/imagenet nvme/imagenet");
  expect(await describeTree(join(cwd, "nvme/imagenet"))).toBe(await describeTree(tree));
});

test("a reader that closes the pipe ends the run silently", async () => {
  const closed = "import os, subprocess, sys; r, w = os.pipe(); os.close(r); sys.exit(subprocess.run(sys.argv[1:], stdout=w).returncode)";
  expect(await run("python3", ["-c", closed, KISEKI, "sync", tree, tempDirectory("copy-"), "-n"])).toMatchObject({
    status: 141,
    stderr: "",
  });
});

test("bad arguments get one line, and create nothing", async () => {
  const cwd = await directoryWith("mkdir -p in/sub; touch file; ln -s in alias");
  const cases: [string[], number, string][] = [
    [["in", "in/sub/new"], 2, "overlap"],
    [["alias/sub", ".", "--delete"], 2, "overlap"],
    [["kiseki://default/", "kiseki://default/new"], 2, "overlap"],
    [["", "new"], 2, "is empty"],
    [["missing", "new"], 1, "missing: no such file"],
    [["kiseki://default/missing", "new"], 1, "no such file"],
    [["in", "file"], 1, "file: not a directory"],
    [["in", "kiseki:/default"], 2, "expected kiseki://"],
    [["s3://bucket", "new"], 2, "rclone"],
    [["in", "host:/data"], 2, "other hosts"],
    [["in", "kiseki://default@v1/"], 2, "read-only"],
    [["in", "kiseki://missing/"], 1, "no namespace missing"],
    [["in", "new", "--shard", "0/4"], 2, "from 1 to N"],
    [["in", "new", "--bwlimit", "fast"], 2, "--bwlimit fast"],
    [["in", "new", "--exclude", ""], 2, "expected a pattern"],
  ];
  for (const [args, status, text] of cases) {
    const result = await run(KISEKI, ["sync", ...args], { cwd, env });
    expect(result, args.join(" ")).toEqual({ status, stdout: "", stderr: expect.stringMatching(`^kiseki: .*${text}.*\n$`) });
  }
  expect(await shell(cwd, "find . | sort | xargs")).toBe(". ./alias ./file ./in ./in/sub\n");
});
