/** The commands that ordinary users of root's allow_other mount can run: trash, quota, info, du and warmup. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { until } from "../support/deadline.ts";
import { cleanUp, type TestMount, TestNode } from "../support/harness.ts";
import { ALICE, BOB, CAROL, mountForUsers, PROJECT_GID, ROOT, runAs, runOkAs, type TestUser } from "../support/posix/users.ts";

let node: TestNode;
let mount: TestMount;
/** Has no trash of its own. */
let other: TestMount;

const as = (user: TestUser, script: string): Promise<string> => runOkAs(user, mount.path, script);
const tried = (user: TestUser, script: string): ReturnType<typeof runAs> => runAs(user, mount.path, script);
const jsonLines = <T>(text: string): T[] => text.split("\n").flatMap((line) => (line === "" ? [] : [JSON.parse(line)]));

async function trashOf(user: TestUser, path: string): Promise<string[]> {
  return jsonLines<{ path: string }>(await as(user, `kiseki trash list ${path} --json`)).map((one) =>
    one.path.slice(mount.path.length + 1),
  );
}

beforeAll(async () => {
  node = await TestNode.start();
  [mount, other] = await Promise.all([mountForUsers(node, "allow_other,acl,trash_days=2"), mountForUsers(node, "allow_other")]);
  await as(ROOT, `install -d -o ${ALICE.uid} alice; install -d -o ${BOB.uid} bob; install -d -g ${PROJECT_GID} -m 2775 shared`);
});
afterAll(cleanUp);

test("[TRASH-1, TRASH-9] a user restores a tree after rm -rf, with its attributes, links, empty files and long names", async () => {
  const describe = `cd alice; find tree -printf '%p %y %m %U:%G %n %l\\n' ! -type d -printf '%p %s %T@\\n' | sort
    find tree -type f -exec md5sum {} + | sort; getfacl -Rn tree | sort; getfattr -d tree/sub; stat -c %w tree tree/sub/link`;
  await as(
    ALICE,
    `mkdir -p alice/tree/{sub/deep,hollow}; cd alice/tree; long=$(printf 'n%.0s' {1..255})
    seq 50000 > sub/deep/big; echo one > one; ln one sub/same; : > sub/empty; ln -s ../one sub/link; mkfifo fifo; echo odd > $'\\xff\\n'
    mkdir $long; echo long > $long/$long; chgrp ${PROJECT_GID} sub; chmod 2750 sub; setfattr -n user.note -v kept sub
    setfacl -m u:${CAROL.uid}:rx,d:u:${CAROL.uid}:r sub/deep; touch -d 2001-01-01 sub/empty`,
  );
  const before = await as(ALICE, describe);
  await as(ALICE, "rm -rf alice/tree; test ! -e alice/tree");
  expect(await trashOf(ALICE, "alice/tree/sub")).toEqual(
    ["", "/deep", "/deep/big", "/empty", "/link", "/same"].map((end) => `alice/tree/sub${end}`),
  );
  expect(await as(ALICE, "kiseki trash list alice/tree/sub/deep")).toMatch(
    /^DELETED +UID +SIZE +PATH\n.*deep\/\n\S+Z +1001 +282 KiB +\/.*\/big\n$/,
  );
  expect(await as(ALICE, "kiseki trash restore alice/tree")).toBe(`${mount.path}/alice/tree: restored 8 files, 5 directories\n`);
  expect(await as(ALICE, describe)).toBe(before);
  expect(await as(ROOT, "find .kiseki/trash -mindepth 2")).toBe("");
});

test("[TRASH-9] a restore takes the newest version, replaces nothing, and works in parts and on a mount without a trash", async () => {
  await as(ALICE, "cd alice; mkdir -p p/q; echo 1 > p/q/f; rm p/q/f; echo 2 > p/q/f; echo g > p/q/g; rm -r p; mkdir p");
  expect(await runOkAs(ALICE, other.path, "cd alice; kiseki trash restore p/q/f > /dev/null; cat p/q/f; ls p/q")).toBe("2\nf\n");
  expect(await trashOf(ALICE, "alice/p")).toEqual(["alice/p/q/f", "alice/p/q/g"]);
  expect(await tried(ALICE, "kiseki trash restore alice/p --json")).toEqual({
    status: 1,
    stdout: `${JSON.stringify({ path: `${mount.path}/alice/p`, files: 1, directories: 0, failed: 1 })}\n`,
    stderr: `kiseki: ${mount.path}/alice/p/q/f: exists; restore the deleted version under another path with --to\n`,
  });
  expect((await tried(ALICE, "kiseki trash restore alice/p/q/f --to alice")).stderr).toContain("/alice: exists");
  expect((await tried(ALICE, "kiseki trash restore alice/p --since 0s")).stderr).toContain("nothing of yours is in the trash");
  expect(await as(ALICE, "cd alice; kiseki trash restore p/q/f --to old --since 1h > /dev/null; cat old p/q/f p/q/g")).toBe("1\n2\ng\n");
  expect(await tried(ALICE, "kiseki trash list --since 5")).toMatchObject({
    status: 2,
    stderr: expect.stringMatching(/^kiseki: --since 5: .*\n$/),
  });
  expect(await tried(ALICE, "kiseki trash list /")).toMatchObject({ status: 1, stderr: expect.stringContaining("not in a kiseki mount") });
});

test("[TRASH-2] users see and restore only their own entries, and only where they may write", async () => {
  await as(BOB, "mkdir -m 775 shared/work; echo b > shared/work/bobs");
  await as(ALICE, "echo a > shared/work/alices; rm -r shared/work");
  expect(await trashOf(ALICE, "shared")).toEqual(["shared/work/alices"]);
  expect(await trashOf(CAROL, ".")).toEqual([]);
  expect(await trashOf(ROOT, "shared")).toEqual(["shared/work", "shared/work/alices", "shared/work/bobs"]);
  const refused = async (user: TestUser, words: string, message: string): Promise<void> =>
    expect(await tried(user, `kiseki trash restore ${words}`)).toEqual({ status: 1, stdout: "", stderr: expect.stringContaining(message) });
  await refused(ALICE, "shared/work/bobs --to alice/taken", "nothing of yours");
  await refused(ALICE, "shared/work", "shared/work: belongs to another user");
  await refused(ALICE, "shared/work/alices --to bob/planted", "bob/planted: permission denied");
  await refused({ ...BOB, groups: [] }, "shared/work", "shared/work: permission denied");
  await as(ROOT, `setfacl -m u:${BOB.uid}:rx shared`);
  await refused(BOB, "shared/work", "shared/work: permission denied");
  await as(ROOT, `setfacl -m u:${BOB.uid}:- shared`);
  expect(await trashOf(BOB, ".")).toEqual([]);
  await as(ROOT, "setfacl -b shared");
  expect(await tried(BOB, "kiseki trash restore shared/work")).toMatchObject({ status: 1, stdout: expect.stringContaining("1 file") });
  await as(ALICE, "kiseki trash restore shared/work");
  expect(await as(ROOT, "stat -c '%n %u:%g %a' shared/work{,/*}; ls bob")).toBe(
    "shared/work 1002:2000 2775\nshared/work/alices 1001:2000 644\nshared/work/bobs 1002:2000 644\n",
  );
  expect(await trashOf(ROOT, "shared")).toEqual([]);
});

test("a listing that needs several ioctls and exceeds a pipe's buffer is complete", async () => {
  await as(BOB, "mkdir bob/many; cd bob/many; touch $(seq -f '%0200g' 600); cd ..; rm -r many");
  expect(await as(BOB, "kiseki trash list bob/many --json | wc -l")).toBe("601\n");
});

test("[USER-1] quota, info, du and warmup work for a user, on the files that the user may read", async () => {
  const bytes = 3 * 1024 * 1024;
  await runOkAs(
    ALICE,
    other.path,
    `mkdir -p alice/data/closed; cd alice/data; head -c ${bytes} /dev/urandom > open; echo s > secret; echo s > closed/inner; chmod go= secret closed; sync open`,
  );
  expect(JSON.parse(await as(CAROL, "kiseki quota . --json"))).toMatchObject({ tenant: "t", inodes: { used: expect.any(Number) } });
  const denied = (...names: string[]): string[] => names.map((name) => `kiseki: ${mount.path}/alice/data/${name}: permission denied`);
  expect((await tried(CAROL, "kiseki stage alice/data")).stderr).toContain("on another user's mount, use kiseki warmup");
  const warmed = await tried(CAROL, "kiseki warmup alice/data --json");
  expect(JSON.parse(warmed.stdout)).toEqual({ mountpoint: mount.path, path: "/alice/data", files: 1, bytes });
  expect([warmed.status, warmed.stderr.trim().split("\n").sort()]).toEqual([1, denied("closed", "secret")]);
  await until(async () => JSON.parse(await as(CAROL, "kiseki info alice/data/open --json")).diskBytes === bytes, "the file to be cached");
  const told = await tried(CAROL, "kiseki info alice/data/{secret,closed,closed/inner,closed/absent,open} --json");
  expect(jsonLines(told.stdout)).toMatchObject([{ type: "file", size: String(bytes), staged: null }]);
  expect([told.status, told.stderr.trim().split("\n")]).toEqual([1, denied("secret", "closed", "closed/inner", "closed/absent")]);
  const counted = await tried(CAROL, "kiseki du alice/data --json");
  expect([JSON.parse(counted.stdout).files, counted.stderr.trim()]).toEqual([2, ...denied("closed")]);
});

test("[TRASH-2] root does not restore a private directory's files into another user's directory of that name", async () => {
  await as(ALICE, "mkdir -m 700 shared/private; echo a > shared/private/f; rm -r shared/private");
  await as(BOB, "mkdir shared/private");
  expect(await tried(ROOT, "kiseki trash restore shared/private")).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("shared/private: belongs to another user"),
  });
  await as(ROOT, "rmdir shared/private");
  expect(await tried(ROOT, "kiseki trash restore shared/private")).toMatchObject({ status: 1 });
  expect(await as(ROOT, "test ! -e shared/private; kiseki trash restore shared/private/f --to shared/f > /dev/null; cat shared/f")).toBe(
    "a\n",
  );
});

test("[TRASH-3] recursive changes of owners, modes and ACLs neither open the trash nor lock its users out", async () => {
  await as(ALICE, "echo a > alice/diary; chmod 600 alice/diary; rm alice/diary");
  const state = "stat -c '%n %u:%g %a' .kiseki .kiseki/trash .kiseki/trash/*{,/*-diary}; getfacl -Rsn .kiseki";
  const before = await as(ROOT, state);
  await as(
    ROOT,
    `chown -R ${BOB.uid}:${BOB.uid} .kiseki; chmod -R a+rwX .kiseki; setfacl -R -m u:${BOB.uid}:rwx,d:u:${BOB.uid}:rwx .kiseki`,
  );
  for (const { path } of [mount, other]) expect(await runOkAs(ROOT, path, state)).toBe(before);
  expect((await tried(BOB, "ls .kiseki/trash")).stderr).toContain("Permission denied");
  expect(await trashOf(BOB, "alice/diary")).toEqual([]);
  // Outside the trash, the file can change again.
  expect(await as(ALICE, "cd alice; kiseki trash restore diary > /dev/null; stat -c %a diary; chmod 640 diary; stat -c %a diary")).toBe(
    "600\n640\n",
  );
});

test("[TRASH-3] a user who may write the root directory cannot move the trash away", async () => {
  await as(ROOT, "chmod 777 .");
  expect((await tried(BOB, "mv .kiseki mine")).stderr).toContain("Operation not permitted");
  await as(ROOT, "chmod 755 .");
});

test("[TRASH-5] trash empty deletes only the user's own entries below the path", async () => {
  await as(BOB, "mkdir -m 775 shared/old; echo b > shared/old/bobs; echo b > shared/stays; rm shared/stays");
  await as(ALICE, "head -c 5000 /dev/urandom > shared/old/alices; rm -r shared/old");
  const emptied = async (user: TestUser, words: string): Promise<string> =>
    (await as(user, `kiseki trash empty ${words}`)).replace(`${mount.path}/`, "");
  expect(await emptied(ROOT, "shared/old")).toBe(
    "shared/old: deleted 0 entries (0 B) from the trash; other users have 3 entries, which --all-users deletes\n",
  );
  expect(await tried(BOB, "kiseki trash empty --all-users")).toMatchObject({ status: 1, stderr: expect.stringContaining("needs root") });
  expect(await emptied(BOB, "shared/old")).toBe("shared/old: deleted 1 entry (2 B) from the trash\n");
  // Alice's file still needs Bob's directory for its path.
  expect(await trashOf(ROOT, "shared/old")).toEqual(["shared/old", "shared/old/alices"]);
  expect(JSON.parse(await emptied(ROOT, "shared/old --all-users --json"))).toEqual({
    path: "shared/old",
    entries: 2,
    bytes: 5000,
    failed: 0,
  });
  expect([await trashOf(ROOT, "shared/old"), await trashOf(BOB, "shared/stays")]).toEqual([[], ["shared/stays"]]);
});

test("[TRASH-11] the commands say that other users' files remain, and name none", async () => {
  await as(ALICE, "mkdir -m 775 shared/team; echo a > shared/team/own; echo 1 > shared/team/rewritten");
  await as(BOB, "cd shared/team; echo b > secret; mkdir -m 700 closed; echo b > closed/diary; rm -f rewritten; echo 2 > rewritten");
  await as(ROOT, "rm -r shared/team");
  const told = (status: number, text: string): object => ({ status, stderr: expect.stringMatching(`other users' files.*${text}`) });
  for (const [words, expected] of [
    ["list shared/team --json", told(0, "root can list")],
    ["empty shared/team/secret", told(0, "root with --all-users")],
    ["restore shared/team --json", told(1, "root can restore")],
    ["restore shared/team", told(1, "root can restore")],
  ] as const) {
    const result = await tried(ALICE, `kiseki trash ${words}`);
    expect(result, words).toMatchObject(expected);
    if (!words.includes("secret")) expect(result.stdout + result.stderr).not.toMatch(/secret|closed|diary/);
  }
  for (const command of ["list", "restore", "empty"]) {
    const guess = (name: string) => tried(ALICE, `kiseki trash ${command} shared/team/closed/${name} 2>&1 | sed s/${name}//`);
    expect(await guess("diary")).toEqual(await guess("absent"));
  }
  // Alice's older version has the name of Bob's file now.
  expect(await tried(BOB, "rm -f shared/team/rewritten; kiseki trash restore shared/team/secret")).toMatchObject({ status: 0, stderr: "" });
  await as(ALICE, "echo 3 > shared/team/rewritten; kiseki trash empty shared/team/rewritten");
  await as(BOB, "kiseki trash restore shared/team/closed");
  expect(await tried(ALICE, "rm shared/team/own; kiseki trash restore shared/team")).toMatchObject({ status: 0, stderr: "" });
});

test("root can delete .kiseki with the trash in it", async () => {
  expect(await as(ROOT, "rm -r .kiseki; ls -A")).toBe("alice\nbob\nshared\n");
});
