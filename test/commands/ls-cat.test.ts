/** `kiseki ls` and `kiseki cat`, compared with what a mount shows. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { dirname, join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

/** More than one batch of output, and than one page of a listing. */
const MANY = 4_500;
const TREE = `
mkdir -p tree/sub/deep tree/empty many odd links
seq 3 > tree/b; seq 1000 > tree/a; : > tree/.hidden; seq 5 > tree/sub/deep/f; ln tree/b tree/hard; mkfifo tree/fifo; ln -s a tree/link
chmod 4751 tree/a; chmod 3770 tree/sub; chmod 2644 tree/b; chown 1:4000000 tree/a; touch -d '2001-02-03 04:05:06.000000007Z' tree/a
head -c 21000000 /dev/urandom > large; truncate -s 3M sparse
(cd many; seq ${MANY} | xargs touch)
for name in $'\\xff' $'new\\nline' $'\\e[31m' 'é\\'; do echo "$name" > "odd/$name"; done
(cd links; ln -s ../tree/sub/deep deep; ln -s deep/../../b up; ln -s /etc/passwd absolute; ln -s ../../tree/a above; ln -s loop loop; ln -s no dangling)
kiseki snapshot create . v1; seq 4 > tree/sub/deep/f; sync .`;

let node: TestNode;
let mount: TestMount;
let env: Record<string, string | undefined>;

const bash = (script: string) => run("bash", ["-c", script], { cwd: mount.path, env });
const out = (script: string) => runOk("bash", ["-eo", "pipefail", "-c", script], { cwd: mount.path, env });

beforeAll(async () => {
  node = await TestNode.start();
  mount = await TestMount.mount(node);
  const connection = { KISEKI_DATA_ADDR: node.addr, KISEKI_CREDENTIALS: await node.credentials("t") };
  env = { ...process.env, ...connection, PATH: `${dirname(KISEKI)}:${process.env.PATH}`, LC_ALL: "C", TZ: "Asia/Kolkata" };
  await out(TREE);
});

test("ls has the names, attributes and orders of ls(1) on a mount", async () => {
  for (const [flags, path] of [
    ["-l", "tree"],
    ["-nt", "tree"],
    ["-lSr", "tree"],
    ["-1", "many"],
  ]) {
    const expected = await out(`ls -A --time-style=long-iso ${flags} ${path} | grep -v ^total | tr -s ' '`);
    expect(await out(`kiseki ls ${flags} kiseki://default/${path} | tr -s ' '`), flags).toBe(expected);
  }
  await out("cmp <(kiseki ls -RU0 kiseki://default | sort -z) <(find . -mindepth 1 -printf '%P\\0' | sort -z)");
  expect(await out("kiseki ls -R kiseki://default@v1/tree/sub kiseki://default/links/deep kiseki://default/links/dangling")).toBe(
    "kiseki://default@v1/tree/sub:\ndeep\ndeep/f\n\nkiseki://default/links/deep:\nf\nkiseki://default/links/dangling\n",
  );
  expect(await out("kiseki ls -ldh kiseki://default kiseki://default/large kiseki://default/links/deep")).toMatch(
    /^d.* kiseki:\/\/default\/?\n-.* 20\.0 MiB .*\/large\nl.*\/links\/deep -> \.\.\/tree\/sub\/deep\n$/,
  );
});

test("ls --json is exact, and a terminal gets escapes", async () => {
  const lines = (await out("kiseki ls --json kiseki://default@v1/tree/a kiseki://default/odd")).trim().split("\n");
  const [first, ...odd] = lines.map((line) => JSON.parse(line));
  expect(first).toEqual({
    ...{ name: "a", path: "/tree/a", namespace: "default", snapshot: "v1", type: "file" },
    ...{ mode: "0751", links: 1, uid: 1, gid: 4_000_000, size: 3_893, mtime: "2001-02-03T04:05:06.000000007Z" },
  });
  expect(odd.map(({ path }) => path)).toEqual(["/odd/\x1b[31m", "/odd/new\nline", "/odd/é\\", "/odd/\udcff"]);
  expect(await out("script -qec 'kiseki ls kiseki://default/odd' /dev/null")).toBe("\\x1b[31m\r\nnew\\x0aline\r\né\\\\\r\n\\xff\r\n");
});

test("cat joins files, follows links inside the namespace, and names each file that it cannot print", async () => {
  const files = "large tree/.hidden sparse odd/* links/up";
  await out(`printf 'kiseki://default/%s\\0' ${files} | xargs -0 kiseki cat | cmp - <(cat ${files})`);
  const { status, stdout, stderr } = await bash(
    "kiseki cat kiseki://default/{links/{absolute,above,loop,dangling},tree,tree/fifo,tree/a/b} kiseki://default{@v1,}/links/deep/f",
  );
  expect({ status, stdout }).toEqual({ status: 1, stdout: "1\n2\n3\n4\n5\n1\n2\n3\n4\n" });
  expect(stderr.replaceAll("kiseki: kiseki://default/", "").split("\n")).toEqual([
    "links/absolute: a symbolic link leads out of the namespace, to /etc/passwd",
    "links/above: a symbolic link leads out of the namespace",
    "links/loop: too many levels of symbolic links",
    "links/dangling: no such file or directory",
    "tree: is a directory; list it with kiseki ls, or copy it with kiseki sync",
    "tree/fifo: not a regular file",
    "tree/a/b: not a directory",
    "",
  ]);
});

test("a closed pipe ends both silently, as SIGPIPE would, and a full disk is an error", async () => {
  for (const command of ["cat kiseki://default/large", "ls -lR kiseki://default"])
    expect(await bash(`set -o pipefail; kiseki ${command} | head -c 1`)).toMatchObject({ status: 141, stderr: "" });
  const full = await bash("kiseki cat kiseki://default/tree/a > /dev/full");
  expect(full).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: standard output: .*no space.*\n$/i) });
});

test("[GRANT-1] kiseki:// lists the namespaces, and a grant lists and reads only its own", async () => {
  const grant = join(tempDirectory(), "grant.json");
  await out("kiseki namespace create other");
  expect(await out("kiseki ls kiseki://")).toBe("default\nother\n");
  // A root directory would belong to this user, not to the first who mounts it.
  expect(await out("kiseki ls -l kiseki://other")).toBe("");
  expect(await bash("kiseki cat kiseki://other/f kiseki://default/tree/b")).toMatchObject({ status: 1, stdout: "1\n2\n3\n" });
  expect(JSON.parse(await out("kiseki tenant limit t --namespace other --json")).used.inodes).toBe(0);
  await out(`kiseki tenant grant t --ca ${node.dataDir}/pki --namespace default@v1 --expires 1h --out ${grant}`);
  const asGrant = `export KISEKI_CREDENTIALS=${grant};`;
  expect(await out(`${asGrant} kiseki ls; kiseki ls kiseki://default@v1/tree/sub`)).toBe("default@v1\ndeep\n");
  await out(`${asGrant} kiseki cat kiseki://default@v1/large | cmp - large`);
  for (const command of ["cat kiseki://default@v2/tree/a", "ls kiseki://other"])
    expect(await bash(`${asGrant} kiseki ${command}`)).toMatchObject({
      stdout: "",
      stderr: expect.stringMatching(/^kiseki: .*grant.*\n$/),
    });
});
