/** kiseki doctor, debug, bench and warmup on a real mount. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

let node: TestNode;
let mount: TestMount;
beforeAll(async () => {
  node = await TestNode.start();
  mount = await TestMount.mount(node);
});
afterAll(cleanUp);

test("doctor reports the available features, and a remedy for each missing one", async () => {
  const args = ["doctor", "--data-addr", node.addr, "--credentials", await node.credentials("t"), "--cache-dir", tempDirectory("cache-")];
  const { status, stdout } = await run(KISEKI, args);
  expect({ status, text: stdout }).toMatchObject({
    status: 0,
    text: expect.stringMatching(/^FUSE +ok: .*\n(.*\n)+storage node +ok: .* responds in [0-9.]+ ms\n$/),
  });
  const lines = (await run(KISEKI, [...args, "--json"])).stdout.trim().split("\n");
  // The remedy for all missing features of the kernel is in the line of its version.
  for (const { name, state, cure } of lines.map((line) => JSON.parse(line)))
    expect(cure === null).toBe(state === "well" || name === "kernel feature");
  // In a root without /dev/fuse.
  const hidden = `mount -t tmpfs none /dev && exec "$0" doctor --cache-dir /tmp`;
  const without = await run("unshare", ["-m", "bash", "-c", hidden, KISEKI]);
  expect(without.status).toBe(1);
  expect(without.stdout).toContain("FUSE           MISSING: /dev/fuse is missing\n               -> modprobe fuse");
  expect(without.stderr).toBe("kiseki: kiseki can't mount here: FUSE; see above\n");
});

test("doctor reports the kernel's request timeouts, and whether snapshot mounts can skip OPEN", async () => {
  // Files in a private mount namespace stand for the sysctls.
  const sysctls = "mount -t tmpfs none /proc/sys/fs && mkdir /proc/sys/fs/fuse && cd /proc/sys/fs/fuse";
  const script = `${sysctls} && echo 0 > default_request_timeout && echo 600 > max_request_timeout && exec "$0" doctor --cache-dir /tmp`;
  const env = { KISEKI_DEBUG_KERNEL: "6.18.2" };
  const { status, stdout } = await run("unshare", ["-m", "bash", "-c", script, KISEKI], { env });
  expect(status).toBe(0);
  expect(stdout).toMatch(
    /^FUSE timeout +could be better: fs.fuse.max_request_timeout is 600 s: .*\n +-> sysctl fs.fuse.max_request_timeout=0,/m,
  );
  expect(stdout).toMatch(/^kernel feature could be better: .*CVE-2025-68821.*-o skip_open/m);
  expect(await runOk(KISEKI, ["doctor"], { env: { ...env, KISEKI_SKIP_OPEN: "1" } })).not.toContain("CVE-2025-68821");
});

test("debug collects the data for a bug report, without keys or file names", async () => {
  await runOk("bash", ["-ec", "mkdir very-secret; echo x > very-secret/plan; sync very-secret/plan; cat very-secret/plan"], {
    cwd: mount.path,
  });
  await runOk(KISEKI, ["warmup", join(mount.path, "very-secret")]);
  const directory = tempDirectory("debug-");
  await runOk(KISEKI, ["debug", mount.path, "--out", join(directory, "report.tar.gz")]);
  await runOk("tar", ["xzf", "report.tar.gz"], { cwd: directory });
  const names = await runOk("bash", ["-c", "cd kiseki-debug-*/ && find . -type f | sort"], { cwd: directory });
  for (const name of [
    "versions.txt",
    "mount.json",
    "stats.json",
    "metrics.txt",
    "mount.log",
    "process/stacks.txt",
    "fuse-connections.txt",
  ]) {
    expect(names).toContain(`./${name}\n`);
  }
  expect((await run("grep", ["-r", "very-secret", "."], { cwd: directory })).stdout).toBe("");
  const { kek } = await Bun.file(await node.credentials("t")).json();
  expect(typeof kek).toBe("string");
  expect((await run("grep", ["-rF", kek, "."], { cwd: directory })).stdout).toBe("");
  await runOk(KISEKI, ["debug", mount.path, "--names", "--out", join(directory, "named.tar.gz")]);
  expect(await runOk("bash", ["-c", "tar xzOf named.tar.gz | grep -c very-secret"], { cwd: directory })).not.toBe("0\n");
  expect(await run(KISEKI, ["debug", directory])).toMatchObject({ status: 1, stderr: expect.stringContaining("not a kiseki mount") });
});

test("bench measures in a directory of its own, and removes it", async () => {
  const lines = (await runOk(KISEKI, ["bench", mount.path, "--size", "8M", "--files", "40", "--json"])).trim().split("\n");
  const found = lines.map((line) => JSON.parse(line));
  expect(found.map(({ what }) => what)).toEqual([
    "write a big file, with fsync",
    "read it again",
    "fsync after a small write",
    "make small files",
    "read them",
    "stat them",
    "list their directory",
    "rename them",
    "delete them",
  ]);
  for (const { value } of found) expect(value).toBeGreaterThan(0);
  expect(await runOk("ls", ["-A", mount.path])).not.toContain("bench");
  expect(await run(KISEKI, ["bench", mount.path, "--size", "much"])).toMatchObject({ status: 2 });
});

test("warmup takes paths of the mount, and so does stage", async () => {
  await runOk("bash", ["-ec", "mkdir -p train/a; seq 1000 > train/a/f; seq 10 > one; sync one train/a/f"], { cwd: mount.path });
  const warm = await runOk(KISEKI, ["warmup", join(mount.path, "train"), join(mount.path, "one")]);
  expect(warm).toMatch(/^kiseki: \S+\/train is in the cache: 1 file, .*\nkiseki: \S+\/one is in the cache: 1 file, .*\n$/);
  const pool = ["--cache-dir", mount.cacheDir];
  expect(await runOk(KISEKI, ["stage", "--status", ...pool])).toContain("/train: ");
  await runOk(KISEKI, ["stage", "--release", join(mount.path, "train"), ...pool]);
  expect(await runOk(KISEKI, ["stage", "--dataset", join(mount.path, "train"), ...pool])).toContain("staged /train: 1 file");
  expect(await run(KISEKI, ["warmup", "/etc/passwd"])).toMatchObject({
    status: 1,
    stderr: expect.stringContaining("not in a kiseki mount"),
  });
});

test("warmup, tenant list and the commands that change namespaces print JSON", async () => {
  const json = async (...words: string[]): Promise<unknown> => JSON.parse(await runOk(KISEKI, [...words, "--json"]));
  await runOk("sh", ["-ec", "echo abc > four; sync four"], { cwd: mount.path });
  expect(await json("warmup", join(mount.path, "four"))).toEqual({ mountpoint: mount.path, path: "/four", files: 1, bytes: 4 });
  expect(await json("tenant", "list", "--ca", join(node.dataDir, "pki"))).toMatchObject({ tenant: "t", revoked: false, shredded: null });
  const at = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  expect(await json("namespace", "create", "a", ...at)).toEqual({ name: "a" });
  expect(await json("namespace", "rename", "a", "b", ...at)).toEqual({ name: "b", formerName: "a" });
  expect(await json("namespace", "delete", "b", ...at)).toEqual({ name: "b", deletedUntil: null });
  await mount.unmount();
  expect(await json("namespace", "delete", "default", "--force", ...at)).toEqual({ name: "default", deletedUntil: expect.any(String) });
  expect(await json("namespace", "undelete", "default", ...at)).toEqual({ name: "default" });
});
