/** Commands that take a place give the same result for a path in a mount and for its kiseki:// location. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { dirname } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

const TREE = `
mkdir -p tree/sub/deep; seq 3 > tree/a; ln tree/a tree/hard; ln -s sub tree/link; seq 9 > tree/sub/$'\\xff'; chown 1:2 tree/a
head -c 3000000 /dev/urandom > tree/sub/large; truncate -s 9M tree/sparse; sync .
kiseki snapshot create . v1; kiseki namespace create other; kiseki sync tree/sub kiseki://other/tree`;
/** A path in a mount needs no node and no credentials. */
const LOCAL = "unset KISEKI_DATA_ADDR KISEKI_CREDENTIALS;";

let node: TestNode;
let mount: TestMount;
let env: Record<string, string | undefined>;

const bash = (script: string) => run("bash", ["-c", script], { cwd: mount.path, env });
const out = (script: string) => runOk("bash", ["-eo", "pipefail", "-c", script], { cwd: mount.path, env });
const failed = (status: number, text: string) => ({ status, stderr: expect.stringContaining(text) });

beforeAll(async () => {
  node = await TestNode.start();
  // A location is staged in any mount of this user that has the tenant, so the tenant has an unusual name.
  mount = await TestMount.mount(node, { tenant: "places", args: ["-o", "trash_days=1"] });
  const connection = { KISEKI_DATA_ADDR: node.addr, KISEKI_CREDENTIALS: await node.credentials("places"), KISEKI_TENANT: "places" };
  env = { ...process.env, ...connection, KISEKI_CACHE_DIR: tempDirectory(), PATH: `${dirname(KISEKI)}:${process.env.PATH}` };
  await out(TREE);
});

test.each([
  "ls -lR @/tree @/tree/link @/tree/a",
  "ls -l @/tree/link/",
  "cat @/tree/a @/tree/link/large | cksum",
  "du --physical --json -d 2 @/tree @/tree/link | sort",
  "du --by-owner --json @/tree",
  "info @/tree/sub/large @/tree | grep -vE '^  (lease|open|cached) '",
  "fsck --data @/tree/sub | cut -d ' ' -f 3-",
  "quota @/tree | grep -o 'namespaces *2' | tr -s ' '",
])("kiseki %s", async (command) => {
  const mounted = await out(`${LOCAL} kiseki ${command.replaceAll("@", mount.path)}`);
  expect(mounted).not.toBe("");
  expect(await out(`kiseki ${command.replaceAll("@", "kiseki://default")}`)).toBe(mounted.replaceAll(mount.path, "kiseki://default"));
});

test("both forms mix, snapshots are places too, and a failure does not end the command", async () => {
  const missing = "kiseki: none: no such file or directory\n";
  expect(await bash("kiseki cat tree/a none kiseki://default@v1/tree/a")).toEqual({
    status: 1,
    stdout: "1\n2\n3\n".repeat(2),
    stderr: missing,
  });
  const counted = await bash("kiseki du --json kiseki://other/none kiseki://default@v1 tree/a kiseki://other");
  expect(counted).toMatchObject(failed(1, "kiseki://other/none: no such file"));
  expect(counted.stdout.match(/(?<="files":)\d+/g)).toEqual(["5", "1", "2"]);
  expect(JSON.parse(await out("kiseki ls --json tree/a"))).toMatchObject({ name: "a", path: `${mount.path}/tree/a`, size: 6 });
  expect(await out("kiseki fsck kiseki://default@v1")).toEndWith("all is well\n");
  expect(await bash("kiseki ls /usr")).toMatchObject(failed(2, "expected a path in a mount, or kiseki://"));
  expect(await bash("kiseki stats kiseki://default")).toMatchObject(failed(1, "needs a mountpoint"));
  expect(await bash("kiseki compact kiseki://default@v1")).toMatchObject(failed(2, "read-only"));
});

test("a relative path that looks like a location keeps its meaning", async () => {
  const { path } = JSON.parse(await out("mkdir -p odd/kiseki:/default; cd odd; kiseki du --json kiseki://default"));
  expect(path).toBe(`${mount.path}/odd/kiseki:/default`);
});

test("compact frees the dead bytes of a location", async () => {
  const sum = await out("head -c 4M /dev/urandom > cut; sync cut; truncate -s 2500K cut; sync cut; cksum < cut");
  expect(JSON.parse(await out("kiseki compact --json kiseki://default/cut"))).toMatchObject({ files: 1, compacted: 1 });
  expect(await out("kiseki cat kiseki://default/cut | cksum")).toBe(sum);
});

test("the trash of a location is listed, restored and emptied", async () => {
  await out("mkdir -p old/sub; echo a > old/sub/a; echo b > old/b; echo c > kept; rm -r old/* kept; mv old work; sync .");
  const listed = await out("kiseki trash list --json work");
  expect(await out("kiseki trash list --json kiseki://default/work")).toBe(listed.replaceAll(mount.path, "kiseki://default"));
  expect(await bash("kiseki trash restore work/b --to kiseki://default/b")).toMatchObject(failed(2, "give both"));
  expect(await bash("kiseki trash restore kiseki://default/work/b --to kiseki://other/b")).toMatchObject(failed(2, "not in namespace"));
  expect(await out("kiseki trash restore kiseki://default/work/sub --to kiseki://default/back >&2; cat back/a")).toBe("a\n");
  expect(JSON.parse(await out("kiseki trash empty --json kiseki://default/work"))).toMatchObject({ bytes: 2, failed: 0 });
  expect(JSON.parse(await out("kiseki trash list --json"))).toMatchObject({ path: `${mount.path}/kept` });
});

test("stage takes paths, and finds the mount of a location", async () => {
  expect(await out(`${LOCAL} kiseki stage tree/sub kiseki://default/tree/a`)).toMatch(
    /staged \/tree\/sub: 2 files.*\n.*staged \/tree\/a: 1 file/,
  );
  expect(await out("kiseki stage --release kiseki://default/tree/sub")).toContain("released /tree/sub");
  expect(await bash("kiseki stage kiseki://default@v1/tree")).toMatchObject(failed(1, "no pool here caches it"));
  await using part = await TestMount.mount(node, { tenant: "places", args: ["-o", "snapshot=v1,subdir=/tree"] });
  expect(await out("kiseki warmup kiseki://default@v1/tree/sub")).toContain(`${part.path}/sub is in the cache: 2 files`);
});

test("equal paths of two namespaces get a staging daemon each", async () => {
  try {
    const first = await out("kiseki stage --daemon kiseki://default/tree");
    const second = await out("kiseki stage --daemon kiseki://other/tree");
    expect(second).not.toBe(first);
    expect(await out("kiseki stage --daemon --dataset /tree --namespace default")).toBe(first);
    expect(await out("kiseki stage --daemon --dataset /tree --namespace other")).toBe(second);
    expect(await bash(`kiseki stage --daemon kiseki://other/tree --pool ${first}`)).toMatchObject(failed(2, "leave --pool out"));
    expect(await bash("kiseki stage --daemon kiseki://{default,other}/tree")).toMatchObject(failed(2, "only one namespace"));
    expect(await bash("kiseki stage kiseki://default/tree")).toMatchObject(failed(1, "several pools"));
    expect(await out("kiseki stage --release kiseki://other/tree")).toEndWith(second);
  } finally {
    await out("kiseki stage --release-all");
  }
});
