/** Versions of a dataset: diff, restore, holds and rotation, with and without a mount. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { kiseki, mountArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, Dialog, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { scrape } from "../support/monitoring/metrics.ts";
import { ALICE, mountForUsers, runAs } from "../support/posix/users.ts";
import { releaseBinary } from "../support/releases.ts";
import { failureText } from "../support/usage.ts";
import { sh, snapshot, treeOf } from "./support.ts";

afterAll(cleanUp);

const RELEASED = await releaseBinary();
let node: TestNode;
let connection: string[];
let metricsPort: number;

beforeAll(async () => {
  metricsPort = await freePort();
  node = await TestNode.start({ args: ["--http", String(metricsPort), "--chunk-servers", "0"] });
  connection = await mountArguments(node);
  for (const name of ["story", "holds", "work", "backups"]) await runOk(KISEKI, ["namespace", "create", name, ...connection]);
});

const connected = (...args: string[]): Promise<string> => runOk(KISEKI, [...args, ...connection]);
const bash = (cwd: string, script: string): Promise<string> => runOk("bash", ["-ec", script], { cwd });
/** rsync's list of the differences between two trees. */
const differences = (a: string, b: string): Promise<string> => runOk("rsync", ["-aHAXcni", "--delete", `${a}/`, `${b}/`]);

async function grant(scope: string): Promise<string> {
  const file = join(tempDirectory(), "grant.json");
  await connected("tenant", "grant", "t", "--ca", join(node.dataDir, "pki"), "--namespace", scope, "--expires", "1h", "--out", file);
  return file;
}

async function expectRefusal(args: readonly string[], status: number, text: string): Promise<void> {
  const result = await kiseki(args);
  expect(result, args.join(" ")).toMatchObject({ status, stdout: "", stderr: expect.stringContaining(text) });
  expect(result.stderr).toMatch(failureText(".+", { hasUsage: text === "give the snapshot's name" }));
}

test("[SNAP-9, SNAP-10] without FUSE: import, snapshot, change, diff, restore, export, equal", async () => {
  const directory = tempDirectory();
  const [first, second, exported] = ["first", "second", "exported"].map((name) => join(directory, name));
  await bash(
    directory,
    `mkdir -p first/train/cats first/empty; cd first
    head -c 5M /dev/urandom > train/shard; seq 100 > labels; echo one > train/cats/1; echo two > $'train/\\xff'
    ln labels train/labels; ln -s train/shard latest; truncate -s 1M sparse; setfattr -n user.a -v 1 labels; setfacl -m u:7:rx train
    cd ..; cp -a first second; cd second
    printf changed | dd of=train/shard conv=notrunc status=none; touch -r ../first/train/shard train/shard
    rm -r train/cats $'train/\\xff'; echo new > notes; chmod 600 sparse`,
  );
  const inStory = (...args: string[]): Promise<string> => connected("snapshot", ...args, "--namespace", "story");
  await inStory("create", "unused");
  await connected("sync", first, "kiseki://story/");
  await inStory("create", "v1");
  await connected("sync", "--delete", "--checksum", second, "kiseki://story/");
  expect((await inStory("diff", "v1")).trimEnd().split("\n")).toEqual([
    "added    notes",
    "changed  sparse  (mode)",
    "deleted  train/cats/",
    "deleted  train/cats/1",
    "changed  train/shard  (content)",
    "deleted  train/\\xff",
  ]);
  const { undo } = JSON.parse(await inStory("restore", "v1", "--json"));
  expect(await inStory("diff", "v1")).toBe("");
  const back = (await connected("snapshot", "diff", "kiseki://story/train", undo, "v1", "--json")).trimEnd().split("\n");
  expect(JSON.parse(back[3])).toEqual({ change: "added", path: "\udcff", type: "file", fields: [] });
  await connected("sync", "kiseki://story/", exported);
  expect(await differences(first, exported)).toBe("");

  await inStory("restore", undo);
  await connected("sync", "--delete", "--checksum", "kiseki://story/", exported);
  expect(await differences(second, exported)).toBe("");
  await inStory("restore", "unused");
  expect(await connected("ls", "kiseki://story/")).toBe("");
});

test("[SNAP-7, SNAP-8] --keep skips the snapshots that are held, mounted or granted, also by the last release", async () => {
  await using live = await TestMount.mount(node, { namespace: "holds" });
  await sh(live, "echo data > f");
  for (const name of ["s1", "s2", "s3", "s4", "s5"]) await snapshot("create", live, name);
  expect(await snapshot("hold", live, "s1")).toBe("kiseki: snapshot s1 is held, by manual\n");
  await connected("snapshot", "hold", "s1", "--tag", "paper", "--namespace", "holds");
  await grant("holds@s4");
  await using mounted = await TestMount.mount(node, { namespace: "holds", args: ["-o", "snapshot=s2"] });
  await using older = await TestMount.mount(node, { namespace: "holds", args: ["-o", "snapshot=s3"], binary: RELEASED });
  await sh(live, "cat .kiseki/snapshots/s5/f");

  await expectRefusal(["snapshot", "create", live.path, "--prefix", "", "--keep", "1"], 2, "--prefix is empty");
  expect((await snapshot("create", live, "s6", "--keep", "1")).trimEnd().split("\n")).toEqual([
    "kiseki: created snapshot s6",
    "kiseki: kept snapshot s1: it is held",
    "kiseki: kept snapshot s2: it is mounted",
    "kiseki: kept snapshot s3: it is mounted",
    "kiseki: kept snapshot s4: it is named by a valid grant",
    "kiseki: deleted snapshot s5",
  ]);
  expect(await snapshot("list", live)).toMatch(
    /^NAME +CREATED +INODES +CREATOR +HELD BY\ns1 .* 2 +administrator +manual,paper\ns2 .* 2 +administrator\n/,
  );
  await expectRefusal(["snapshot", "delete", live.path, "s1"], 1, "is held");
  await expectRefusal(["namespace", "delete", "holds", "--force", ...connection], 1, "snapshot s1 is held");
  expect(await run(RELEASED, ["snapshot", "delete", live.path, "s1"])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("is held"),
  });

  expect(await snapshot("release", live, "s1")).toBe("kiseki: snapshot s1 is still held, by paper\n");
  await snapshot("release", live, "s1", "--tag", "paper");
  await Promise.all([mounted.unmount(), older.unmount()]);
  expect(JSON.parse(await snapshot("create", live, "s7", "--keep", "1", "--json"))).toMatchObject({
    deleted: ["s1", "s2", "s3", "s6"],
    kept: [{ name: "s4", reasons: ["granted"] }],
  });
});

/** The chunk bytes that the node has received and sent. */
async function transferredBytes(): Promise<number> {
  const samples = (await scrape(metricsPort)).matchAll(/^kiseki_node_request_content_bytes_total\{.*\} (\d+)$/gm);
  return samples.reduce((sum, [, bytes]) => sum + Number(bytes), 0);
}

test("[SNAP-10] a restore moves no chunks and shows at once, on a subdir mount, with open and staged files", async () => {
  await using whole = await TestMount.mount(node, { namespace: "work" });
  await sh(
    whole,
    `mkdir -p train/a train/private/deep; cd train; head -c 5M /dev/urandom > large; echo old > small; touch -d @1000 small; echo 1 > a/1
    echo secret > private/deep/f; chown 7:8 private; chmod 2750 private; ln -s a link`,
  );
  await using part = await TestMount.mount(node, { namespace: "work", args: ["-o", "subdir=/train,cache_mode=pinned"] });
  await snapshot("create", whole, "v1");
  const before = await treeOf(part);
  await sh(whole, "touch outside; cd train; echo new > small; touch -d @1000 small; rm large link; mv a b; mkdir link");
  expect(await snapshot("diff", part, "v1")).toContain("renamed  a/ -> b/\ndeleted  large\n");
  await runOk(KISEKI, ["stage", "--dataset", part.path]);
  const reader = new Dialog("bash", ["-c", 'exec 3< "$0"; echo open; read; cat <&3', join(whole.path, "train/small")]);
  expect(await reader.line()).toBe("open");
  expect(await snapshot("restore", part, "v1")).toMatch(
    /^kiseki: created snapshot before-restore-\S+Z; .*\nkiseki: restored \S+ from v1: 4 files/,
  );
  expect(await treeOf(part)).toBe(before);
  expect(await sh(whole, "ls")).toBe("outside\ntrain\n");
  reader.say("");
  expect([await reader.line(), await reader.end()]).toEqual(["new", ""]);

  const restore = async (path: string, name: string) =>
    JSON.parse(await runOk(KISEKI, ["snapshot", "restore", join(whole.path, "train", path), name, "--json"]));
  await sh(whole, "cd train; rm -r private large; echo kept > small");
  const transferred = await transferredBytes();
  expect(transferred).toBeGreaterThan(5_000_000);
  expect(await restore("large", "v1")).toMatchObject({ restored: 1, deleted: 0 });
  expect(await transferredBytes()).toEqual(transferred);
  const { undo } = await restore("private/deep/f", "v1");
  const state = "cd train; stat -c '%a %u %g' private; cat small; cmp large ../.kiseki/snapshots/v1/train/large; ls private/deep";
  expect(await sh(whole, state)).toBe("2750 7 8\nkept\nf\n");
  await restore("private/deep/f", undo);
  expect(await sh(whole, state)).toBe("2750 7 8\nkept\n");
});

test("[SNAP-10] a restore that is refused changes nothing, and a user of a shared mount does not get its rights", async () => {
  await using shared = await mountForUsers(node, "allow_other", { namespace: "work" });
  await using readOnly = await TestMount.mount(node, { namespace: "work", args: ["-o", "ro"] });
  await sh(shared, "echo later > train/small");
  const listed = await snapshot("list", shared);
  const granted = ["--data-addr", node.addr, "--credentials", await grant("work")];
  for (const [args, status, text] of [
    [[shared.path, "v9"], 1, "v9: no such snapshot"],
    [[shared.path], 2, "give the snapshot's name"],
    [[join(shared.path, "none"), "v1"], 1, "no such file or directory in v1 or the live tree"],
    [[join(shared.path, ".kiseki/snapshots/v1/train"), "v1"], 2, "give the path in the live tree"],
    [[readOnly.path, "v1"], 1, "is mounted read-only"],
    [["/train", "v1", "--namespace", "work", ...connection], 2, "kiseki://work/PATH"],
    [["v1", "--namespace", "none", ...connection], 1, "no namespace none"],
    [["v1", "--namespace", "work", ...granted], 4, "add --no-undo"],
  ] as const)
    await expectRefusal(["snapshot", "restore", ...args], status, text);
  expect(await runAs(ALICE, shared.path, "kiseki snapshot restore train v1 --no-undo")).toMatchObject({
    status: 2,
    stderr: expect.stringContaining("credentials"),
  });
  expect([await sh(shared, "cat train/small"), await snapshot("list", shared)]).toEqual(["later\n", listed]);
  await runOk(KISEKI, ["snapshot", "restore", "kiseki://work/train/small", "v1", "--no-undo", ...granted]);
  expect([await sh(shared, "cat train/small"), await snapshot("list", shared)]).toEqual(["old\n", listed]);
});

test("[VIEW-6] a snapshot has the inode numbers of a deleted one of its name, so restic reads only the changed files", async () => {
  let mount = await TestMount.mount(node, { namespace: "backups" });
  const { path } = mount;
  const env = { RESTIC_REPOSITORY: join(tempDirectory(), "repository"), RESTIC_PASSWORD: "test", RESTIC_CACHE_DIR: tempDirectory() };
  await runOk("restic", ["init"], { env });
  await sh(mount, "mkdir d; for i in 1 2 3; do echo $i > d/$i; done");
  const night = async (meanwhile = async () => {}): Promise<number[]> => {
    await snapshot("create", mount, "nightly");
    await meanwhile();
    const output = await runOk("restic", ["backup", "--json", "--quiet", join(path, ".kiseki/snapshots/nightly")], { env });
    await snapshot("delete", mount, "nightly");
    const summary = JSON.parse(output.trimEnd().split("\n").at(-1) ?? "");
    return [summary.files_new, summary.files_changed, summary.files_unmodified];
  };
  expect(await night()).toEqual([3, 0, 0]);
  await sh(mount, "echo 4 > d/1");
  const seesNewContent = async (): Promise<void> => {
    const script = `cd .kiseki/snapshots/nightly; cat d/1; "${KISEKI}" info d/1 > /dev/null; ls -i d; stat -c %i d/1`;
    const seen = await sh(mount, script);
    expect(seen).toMatch(/^4\n *(\d+) 1\n.*\n\1\n$/s);
    process.kill(mount.pid, "SIGKILL");
    await until(() => mount.log().includes("this process recovers the mount"), "the restart");
    expect(await sh(mount, script)).toBe(seen);
  };
  expect(await night(seesNewContent)).toEqual([0, 1, 2]);
  await mount.unmount();
  mount = await TestMount.mount(node, { namespace: "backups", path });
  expect(await night()).toEqual([0, 0, 3]);
  await mount.unmount();
});
