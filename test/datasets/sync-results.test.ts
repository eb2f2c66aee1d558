/** Exit status 0 of sync, cat and the snapshot commands means that the work is done, also at a limit. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { allowWarnings, cleanUp, TestNode } from "../support/harness.ts";
import { project } from "./sync-site.ts";

afterAll(cleanUp);

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});

test("[SYNC-5] every command follows the symbolic links in a location as a mount does", async () => {
  const { sh, failure, mount } = await project(node);
  await using _mount = await mount("m");
  await sh(`mkdir m/v3; echo old > m/v3/f; ln -s v3 m/latest; kiseki snapshot create $NS s
    kiseki sync $NS/latest out; echo newer > out/f; kiseki sync out $NS/latest`);
  expect(await sh("kiseki snapshot diff $NS/latest/ s")).toBe("changed  f  (content, mtime)\n");
  for (const path of ["$NS/latest/", "$NS/latest/f", "m/latest/"])
    expect(await sh(`rm -r m/v3; kiseki snapshot restore ${path} s >&2; cat m/v3/f`), path).toBe("old\n");
  expect(await failure("kiseki cat $NS/latest/f/")).toMatch(/^1 .*not a directory/);
  await sh("ln -sfn v4 m/latest");
  expect(await failure("kiseki sync $NS/latest out")).toMatch(/^1 .*no such file/);
  expect(await failure("kiseki sync out $NS/latest")).toMatch(/^1 .*leads nowhere/);
  for (const path of ["$NS/latest/", "m/latest/"])
    expect(await failure(`mkdir -p m/v4; kiseki snapshot restore ${path} s`)).toMatch(/^1 .*v4, which is not in s/);
  expect(await failure("rm m/latest; kiseki snapshot diff $NS/latest/ s")).toMatch(/^1 .*omit the final slash/);
});

test("[SYNC-1] --checksum copies a file again whose chunk is corrupt or missing", async () => {
  await using own = await TestNode.start();
  const { sh } = await project(own);
  await sh(`mkdir in; for f in a b; do head -c 1M /dev/urandom > in/$f; done; kiseki sync in $NS
    set -- $(find $CA/../tenants/t/chunks -type f -size +1000k); rm $1; dd if=/dev/zero of=$2 bs=1k seek=9 count=1 conv=notrunc`);
  await own.restart("SIGTERM");
  expect(await sh("kiseki sync in $NS --checksum --verify")).toContain("2 copied");
});

test("only the first import creates a namespace's root, and an existing root keeps its owner, mode and ACL", async () => {
  const { sh, mount } = await project(node, "--owner 7:8 --mode 2770");
  await using _mount = await mount("m", "acl");
  const before = await sh("setfacl -m u:9:rwx,d:u:9:rwx m/; getfacl -n m/");
  await sh("mkdir -m 700 in; touch in/f; chown 5:6 in; kiseki sync in $NS --verify; kiseki sync in m --verify");
  expect(await sh("getfacl -n m/")).toBe(before);
  await sh("kiseki namespace create new; kiseki sync in kiseki://new/d -n; kiseki sync kiseki://new $NS/none");
  expect(await sh("kiseki ls -ld kiseki://new")).toBe("");
  expect(await sh("kiseki sync in kiseki://new >&2; kiseki ls -ldn kiseki://new")).toMatch(/^drwx------ +\d+ 5 +6 /);
});

test("[VIEW-2] the snapshot commands and status report what has failed, and no two names look alike", async () => {
  const { sh, failure, mount } = await project(node);
  await sh("mkdir in; kiseki sync in $NS; kiseki snapshot create $NS s");
  const listed = await sh(String.raw`touch in/$'\n' 'in/\x0a'; kiseki sync in $NS -v; kiseki snapshot diff $NS s`);
  for (const line of ["copy   \\x0a", "copy   \\\\x0a", "added    \\x0a", "added    \\\\x0a"]) expect(listed.split("\n")).toContain(line);
  for (const command of ["diff $NS s", "list $NS"])
    expect(await failure(`kiseki snapshot ${command} > /dev/full`)).toMatch(/^1 kiseki: standard output: .*\n$/);
  expect(await failure("exec 3> >(:); wait $!; kiseki snapshot diff $NS s >&3")).toBe("141 ");
  expect(await failure("kiseki snapshot release $NS s --tag typo")).toMatch(/^1 .*has no hold typo/);
  await using _mount = await mount("m", "snapshot=s");
  await sh("kiseki status m; kiseki snapshot delete $NS s --force; kiseki snapshot create $NS s");
  expect(await failure("kiseki status m >&2")).toMatch(/^1 .*NOT WELL\n.*snapshot was deleted/);
});

test("[SYNC-8] a copy that fits a disk gets there, or names --delete-before", async () => {
  const { sh, failure, mountOther } = await project(node);
  await mountOther("disk", "-t tmpfs -o size=26M none");
  await sh(`mkdir in disk/gone; head -c 20M /dev/zero > disk/gone/.kiseki-sync.${"0".repeat(8)}.${"0".repeat(24)}`);
  // The second time there is space for only one new version at once.
  await sh("for i in 1 2; do for f in a b c d; do head -c 5M /dev/urandom > in/$f; done; kiseki sync in disk --verify; done");
  for (const change of ["rm in/*", ":"]) {
    const before = await sh(`${change}; head -c 20M /dev/urandom > in/large; ls disk`);
    expect(await failure("kiseki sync in disk --delete --force")).toMatch(/^1 .*no space left on device; add --delete-before to/s);
    expect(await sh("ls disk")).toBe(before);
    await sh("kiseki sync in disk --delete-before --force; diff -r in disk");
  }
});

test("[SYNC-8] at a quota on bytes, the flags that sync and restore name are enough, also with a trash", async () => {
  const { sh, failure, mount } = await project(node, "--bytes 10M --ca $CA");
  await using _mount = await mount("m", "trash_days=1");
  await sh("mkdir in; head -c 6M /dev/urandom > in/large; seq 5000 > in/small; kiseki sync in $NS; head -c 6M /dev/urandom > in/large");
  expect(await failure("kiseki sync in $NS --delete")).toMatch(/^1 .*; add --delete-before --trash-days 0 to/s);
  await sh("kiseki sync in $NS --delete-before --trash-days 0; kiseki snapshot create $NS good; echo bad > m/small");
  expect(await failure("dd if=/dev/urandom of=m/junk bs=8k")).toContain("quota exceeded");
  expect(await failure("kiseki snapshot restore m good")).toMatch(/^1 kiseki: nothing was restored: .* add --no-undo\n$/);
  await sh("kiseki snapshot restore m good --no-undo; diff -r in m/");
});

test("[SYNC-8] a restore at a quota on inodes needs no flag, also with a trash, and can be undone", async () => {
  allowWarnings("EDQUOT");
  const { sh, failure, mount } = await project(node, "--inodes 30 --ca $CA");
  await using _mount = await mount("m", "trash_days=1");
  await sh("for i in $(seq 20); do echo good > m/$i; done; kiseki snapshot create m good");
  expect(await failure("for i in $(seq 40); do echo bad > m/$i; done")).toContain("quota exceeded");
  const { undo } = JSON.parse(await sh("kiseki snapshot restore m good --json"));
  expect(await sh("cat m/*")).toBe("good\n".repeat(20));
  expect(await sh(`kiseki snapshot restore m ${undo} >&2; cat m/*`)).toBe("bad\n".repeat(29));
});

/** Writes the files in/1 to in/8. */
const version = (size: string): string => `mkdir -p in; for i in $(seq 8); do head -c ${size} /dev/urandom > in/$i; done`;
const KEPT = /^1 .*the result needs about \d+ more (bytes|inodes), so changed files keep their old versions/s;

test.each([
  ["larger files", version("900k"), ""],
  ["larger files, of which a shard's own would fit", version("270k"), "--shard 1/3"],
  ["a new directory", "mkdir in/new; head -c 1M /dev/urandom > in/new/f", ""],
  ["too many files", "touch in/new{1..30}", ""],
  ["old versions that have other names", "cp -al top/disk/d top/disk/backup", ""],
])("[SYNC-9] --delete-before keeps the old versions if the result cannot fit: %s", async (_, change, flags) => {
  const { sh, failure, mountOther } = await project(node);
  await mountOther("top/disk", "-t tmpfs -o size=2M,nr_inodes=30 none");
  await sh(`${version("240k")}; kiseki sync in top/disk/d; ${version("240k")}; ${change}`);
  expect(await failure(`kiseki sync in top/disk/d --delete-before ${flags}`)).toMatch(KEPT);
  // The same, where the full disk lies below the destination's root.
  await sh("mkdir -p above/disk; mv in above/disk/d");
  expect(await failure(`kiseki sync above top --delete-before --exclude backup ${flags}`)).toMatch(KEPT);
  expect(await sh("cat top/disk/d/[1-8] | wc -c")).toBe(`${8 * 240 * 1024}\n`);
});

test("[SYNC-8] old versions count for --max-delete, and are listed; holes need no space", async () => {
  const { sh, failure, mountOther } = await project(node);
  await mountOther("disk", "-t tmpfs -o size=2M none");
  await sh(`${version("240k")}; kiseki sync in disk; cp -a in old; ${version("250k")}; truncate -s 3M in/*`);
  expect(await failure("kiseki sync in disk --delete-before --max-delete 7")).toMatch(/^1 .*--max-delete is 7, but 8 would/s);
  const listed = await sh("diff -r old disk; kiseki sync in disk --delete-before --max-delete 8 -v; diff -r in disk");
  expect(listed.match(/^delete \d$/gm)).toHaveLength(8);
});

test("[SYNC-9] at a quota, old versions go only if that frees enough", async () => {
  const { sh, failure } = await project(node, "--bytes 8600K --ca $CA");
  await sh(`${version("1M")}; kiseki sync in $NS/d; ${version("1200k")}`);
  expect(await failure("kiseki sync in $NS/d --delete-before")).toMatch(KEPT);
  await sh(version("1M"));
  expect(await failure("kiseki sync in $NS/d --delete-before --trash-days 1")).toMatch(KEPT);
  expect(await failure("kiseki snapshot create $NS s; kiseki sync in $NS/d --delete-before --trash-days 0")).toMatch(KEPT);
  expect(await sh("kiseki ls $NS/d | wc -l")).toBe("8\n");
  // A copy shares the chunks, which only a deletion shows.
  await sh("kiseki snapshot delete $NS s; kiseki sync $NS/d $NS/copy");
  expect(await failure("kiseki sync in $NS/d --delete-before --trash-days 0")).toMatch(
    /^1 .*d\/\d: deleting its old version has freed no/s,
  );
  expect(await sh("kiseki ls $NS/d | wc -l")).toBe("7\n");
});

test("[SYNC-8] files that fill a quota are replaced by others of their size", async () => {
  const { sh } = await project(node, "--bytes 8600K --ca $CA");
  await sh(`${version("1M")}; kiseki sync in $NS; ${version("1M")}`);
  expect(await sh("kiseki sync in $NS --delete-before --verify")).toMatch(/8 copied.* 8 deleted/);
});
