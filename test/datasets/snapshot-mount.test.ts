/** Mounts with -o snapshot, and .kiseki/snapshots in a live mount. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import { join } from "node:path";
import { kiseki, mountArguments, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, declareFault, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { requestsDuring, untilCached } from "../support/mount/request-counts.ts";

const FILL =
  "mkdir -p train/{a,b}; for i in $(seq 60); do seq $i > train/a/$i; done; head -c 5M /dev/urandom > train/b/big; ln -s a/7 train/link";
/** Lists, follows a link, misses a name and reads everything. Unlike ls -l and Python's open(), it sends no getxattr or ioctl. */
const EPOCH = "test ! -e missing; cat link; find . -type f | sort | xargs md5sum";
/** Keeps a file open, and prints the number of its pages in the page cache for each line of input. "fill" reads it first. */
const HOLD =
  'exec 3< "$0"; echo open; while read word; do [ "$word" != fill ] || cat /proc/$$/fd/3 > /dev/null; fincore -nro PAGES /proc/$$/fd/3 2>&1; done';

let node: TestNode;
let live: TestMount;
/** The output of EPOCH in /train when snapshot v1 was taken. */
let epoch: string;

const sh = (cwd: string, script: string): Promise<string> => runOk("bash", ["-ec", script], { cwd });
const failure = async (cwd: string, script: string): Promise<string> =>
  (await run("bash", ["-c", script], { cwd, env: { LC_ALL: "C" } })).stderr;
const snapshot = (verb: string, name: string, mount = live): Promise<string> => runOk(KISEKI, ["snapshot", verb, mount.path, name]);
const mountSnapshot = (options: string, more = {}): Promise<TestMount> =>
  TestMount.mount(node, { args: ["-o", `snapshot=${options}`], ...more });

async function readEpoch(mount: TestMount): Promise<void> {
  expect(await sh(mount.path, EPOCH)).toBe(epoch);
}

async function crash(mount: TestMount): Promise<void> {
  process.kill(mount.pid, "SIGKILL");
  await until(() => mount.log().includes("this process recovers the mount"), "the restart");
}

async function hold(path: string): Promise<Dialog> {
  const holder = new Dialog("bash", ["-c", HOLD, path]);
  expect(await holder.line()).toBe("open");
  return holder;
}

function cachedPages(holder: Dialog, word: "fill" | "count"): Promise<string | null> {
  holder.say(word);
  return holder.line();
}

beforeAll(async () => {
  node = await TestNode.start();
  live = await TestMount.mount(node, { hasTenantKey: true });
  await sh(live.path, `${FILL}; test ! -e .kiseki`);
  epoch = await sh(join(live.path, "train"), EPOCH);
  await snapshot("create", "v1");
  await sh(live.path, "cd train; rm -r b link; echo changed > a/7; touch missing");
});
afterAll(cleanUp);

describe("-o snapshot", () => {
  let mount: TestMount;
  beforeAll(async () => {
    mount = await mountSnapshot("v1,subdir=/train");
  });

  test("[VIEW-1] shows the snapshot without opening files, and a second epoch sends no request", async () => {
    const first = await requestsDuring(mount.path, () => readEpoch(mount));
    // The first of each kind learns that the mount needs none.
    expect(first).toMatchObject({ open: 1, opendir: 1, flush: 1 });
    expect([first.release, first.readdir]).toEqual([undefined, undefined]);
    // find(1) asks for the filesystem's type, which the kernel never caches.
    await untilCached(
      mount.path,
      () => readEpoch(mount),
      (name) => name !== "statfs",
    );
  });

  test("[VIEW-1] refuses changes, and keeps locks, holes and commands working", async () => {
    await runOk(KISEKI, ["mount", mount.path, "-o", "remount,rw"]);
    expect(await failure(mount.path, "echo >> a/1")).toContain("Read-only file system");
    expect(await failure(mount.path, "touch new")).toContain("Read-only file system");
    expect(await sh(mount.path, "flock -x a/1 flock -n -E 7 a/1 true || echo $?; sync a/1 a .")).toBe("7\n");
    const copy = join(tempDirectory("copy-"), "big");
    await sh(mount.path, `cp --sparse=always b/big ${copy}; dd if=b/big iflag=direct bs=1M status=none | cmp - ${copy}`);
    expect(JSON.parse(await runOk(KISEKI, ["info", "--json", join(mount.path, "a/7")]))).toMatchObject({ size: "14" });
    expect(JSON.parse(await runOk(KISEKI, ["warmup", "--json", join(mount.path, "b")]))).toMatchObject({ bytes: 5 * 2 ** 20 });
  });

  test("[VIEW-3] a wipe empties the kernel's caches, also those that earlier processes have filled", async () => {
    const holder = await hold(join(mount.path, "b/big"));
    await crash(mount);
    expect(await kiseki(["mount", "--replace", mount.path])).toMatchObject({ status: 0 });
    await until(async () => Number(await cachedPages(holder, "fill")) > 0, "cached pages");
    await runOk(KISEKI, ["cache", "wipe", mount.path]);
    expect(await cachedPages(holder, "count")).toBe("0");
    await holder.end();
    const { lookup = 0, read = 0 } = await requestsDuring(mount.path, () => sh(mount.path, "cat a/9"));
    expect([lookup >= 2, read >= 1]).toEqual([true, true]);
    await readEpoch(mount);
  });

  test("[VIEW-1] on a kernel that may deadlock without OPEN, each file is opened, and a second epoch still reads nothing", async () => {
    const unfixed = await mountSnapshot("v1,subdir=/train", { env: { KISEKI_DEBUG_KERNEL: "6.12.63" } });
    expect(await requestsDuring(unfixed.path, () => readEpoch(unfixed))).toMatchObject({ open: 62, opendir: 1 });
    await untilCached(
      unfixed.path,
      () => readEpoch(unfixed),
      (name) => !["statfs", "open", "release"].includes(name),
    );
    await unfixed.unmount();
  });

  test("on the oldest kernel with skip_open, a second epoch only opens directories", async () => {
    const old = await mountSnapshot("v1,subdir=/train,skip_open", { env: { KISEKI_DEBUG_KERNEL: "4.18" } });
    expect((await requestsDuring(old.path, () => readEpoch(old))).opendir).toBeGreaterThan(1);
    await untilCached(
      old.path,
      () => readEpoch(old),
      (name) => ["lookup", "getattr", "open", "read"].includes(name),
    );
    await old.unmount();
  });

  test("[VIEW-2] a deleted snapshot gives errors, even after its name is reused and the mount restarts", async () => {
    declareFault();
    await snapshot("create", "reused");
    const stale = await mountSnapshot("reused");
    await runOk(KISEKI, ["snapshot", "delete", live.path, "reused", "--force"]);
    await snapshot("create", "reused");
    expect(await failure(stale.path, "cat train/a/7")).toContain("Stale file handle");
    await crash(stale);
    expect(await failure(stale.path, "cat train/a/7")).toContain("Stale file handle");
    await stale.unmount();
    await snapshot("delete", "reused");
  });

  test("kiseki run mounts it, and bad options are refused", async () => {
    const [path, cache] = [mountpoint(), tempDirectory("cache-")];
    const options = [...(await mountArguments(node)), "--cache-dir", cache, "-o"];
    expect(await kiseki(["run", path, ...options, "snapshot=v1", "--", "cat", `${path}/train/a/2`])).toMatchObject({ stdout: "1\n2\n" });
    const refusal = (status: number, text: string) => ({ status, stderr: expect.stringContaining(text) });
    expect(await kiseki(["mount", path, ...options, "snapshot=v9"])).toMatchObject(refusal(1, "no snapshot v9"));
    expect(await kiseki(["mount", path, ...options, "snapshot=v1,namespace=all"])).toMatchObject(refusal(2, "one namespace"));
  });

  test("[VIEW-3] shredding the tenant ends reads that the kernel had cached", async () => {
    declareFault();
    const doomed = await TestMount.mount(node, { tenant: "doomed", hasTenantKey: true });
    await sh(doomed.path, "mkdir d; echo secret > d/f");
    await snapshot("create", "v1", doomed);
    const cached = await mountSnapshot("v1", { tenant: "doomed" });
    const reader = new Dialog("bash", ["-c", 'exec 3< "$0"; cat "$0"; read; LC_ALL=C cat <&3', join(cached.path, "d/f")]);
    expect(await reader.line()).toBe("secret");
    await runOk(KISEKI, ["tenant", "shred", "doomed", "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--yes"]);
    // A request to the node spares the wait for the next key check.
    await run("stat", ["-f", cached.path]);
    await run("ls", [join(cached.path, "missing")]);
    await until(() => cached.log().includes("the caches are wiped"), "the wipe");
    expect(await reader.end()).toContain("Key has been revoked");
    expect(await failure("/", `cat ${cached.path}/d/f`)).toContain("Key has been revoked");
    const asDoomed = ["--data-addr", node.addr, "--credentials", await node.credentials("doomed"), "--cache-dir", tempDirectory("cache-")];
    expect((await kiseki(["mount", mountpoint(), ...asDoomed, "-o", "snapshot=v1"])).stderr).toContain("was shredded");
  });
});

describe(".kiseki/snapshots", () => {
  const V1 = ".kiseki/snapshots/v1";

  test("[VIEW-4] is hidden and read-only, and its inode numbers differ from the live tree's", async () => {
    expect(await sh(live.path, "ls -A . .kiseki .kiseki/snapshots")).toBe(".:\ntrain\n\n.kiseki:\nsnapshots\n\n.kiseki/snapshots:\nv1\n");
    expect(await sh(join(live.path, V1, "train"), EPOCH)).toBe(epoch);
    await sh(live.path, `test ! train/a/1 -ef ${V1}/train/a/1; flock -s ${V1}/train/a/1 true; sync ${V1}/train/a/1 ${V1} .kiseki`);
    for (const script of ["touch new", "echo >> a/1", "rm a/1", "mv a c", "chmod 0 a", "ln a/1 c", "mkdir ../../v2", "rmdir ../../v1"]) {
      expect(await failure(join(live.path, V1, "train"), script), script).toContain("Read-only file system");
    }
  });

  test("fsck refuses a path in it", async () => {
    for (const args of [[join(live.path, V1, "train")], [live.path, V1]])
      expect(await kiseki(["fsck", ...args])).toMatchObject({
        status: 2,
        stdout: "",
        stderr: expect.stringMatching(/^.*-o snapshot=NAME\n$/),
      });
  });

  test("[VIEW-5] cp -a restores a deleted file without reading or writing its data", async () => {
    const requests = await requestsDuring(live.path, () => sh(live.path, `cp -a ${V1}/train/b train/b`));
    expect(requests.copy_file_range).toBeGreaterThan(0);
    expect([requests.read, requests.write]).toEqual([undefined, undefined]);
    await sh(live.path, `cmp ${V1}/train/b/big train/b/big`);
  });

  test("[VIEW-4] a stored .kiseki keeps its entries, and a stored name hides the snapshots", async () => {
    for (const name of ["own", "older"]) await runOk(KISEKI, ["namespace", "create", name, ...(await mountArguments(node))]);
    const all = await TestMount.mount(node, { namespace: "all", hasTenantKey: true });
    const own = join(all.path, "own");
    await sh(own, "mkdir -p .kiseki/mine other; echo 1 > f; mkdir -p ../older/.kiseki/snapshots/mine");
    for (const path of [own, join(all.path, "older")]) await runOk(KISEKI, ["snapshot", "create", path, "first"]);
    expect(await sh(own, "ls .kiseki; cat .kiseki/snapshots/first/f; test ! -e other/snapshots; test ! -e other/.kiseki")).toBe(
      "mine\n1\n",
    );
    expect(await sh(own, "ls .kiseki/snapshots")).toBe("first\n");
    expect(await sh(own, "ls ../older/.kiseki/snapshots")).toBe("mine\n");
    await all.unmount();
  });

  test("[VIEW-4] a subdir mount shows its directory in each snapshot, and open files survive a crash and a live upgrade", async () => {
    const part = await TestMount.mount(node, { args: ["-o", "subdir=/train/a"] });
    const reader = new Dialog("bash", ["-c", 'cd "$0"; exec 3< 7; echo open; read; tail -n 1 - <&3; cat 1', join(part.path, V1)]);
    expect(await reader.line()).toBe("open");
    await crash(part);
    expect(await kiseki(["mount", "--replace", part.path])).toMatchObject({ status: 0 });
    reader.say("");
    expect([await reader.line(), await reader.line(), await reader.end()]).toEqual(["7", "1", ""]);
    await part.unmount();
  });
});
