/** mount -t kiseki, fstab and umount, through /sbin/mount.kiseki. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { existsSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { mountpoint } from "../support/cli.ts";
import { cleanUp, isMounted, KISEKI, onCleanUp, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { mountProcessEnded } from "../support/mount/mount-processes.ts";

const HELPERS = ["/sbin/mount.kiseki", "/sbin/mount.fuse.kiseki"];
const END_TIMEOUT_MS = 20_000;

let node: TestNode;
let credentials: string;
let directory: string;

beforeAll(async () => {
  directory = tempDirectory("mount8-");
  for (const helper of HELPERS) {
    if (existsSync(helper)) continue;
    symlinkSync(KISEKI, helper);
    const remove = () => rmSync(helper, { force: true });
    onCleanUp({ end: remove, endNow: remove });
  }
  node = await TestNode.start();
  credentials = await node.credentials("t");
});
afterAll(cleanUp);

const options = (...more: string[]) => [`credentials=${credentials}`, `log_file=${join(directory, "mount.log")}`, ...more].join(",");
const mountinfo = (path: string) =>
  readFileSync("/proc/self/mountinfo", "utf8")
    .split("\n")
    .find((line) => line.split(" ")[4] === path) ?? "";

test("mount -t kiseki NODE/TENANT/NAMESPACE, and umount", async () => {
  const path = mountpoint();
  const source = `${node.addr}/t/default`;
  await runOk("mount", ["-t", "kiseki", source, path, "-o", options("noexec,nosuid,noatime")]);
  expect(mountinfo(path)).toContain(` fuse.kiseki ${source} `);
  expect(mountinfo(path)).toMatch(/nosuid.*noexec|noexec.*nosuid/);
  await runOk("bash", ["-c", "echo by mount > file; cp /bin/true program"], { cwd: path });
  expect((await run("./program", [], { cwd: path }).catch(() => ({ status: 126 }))).status).not.toBe(0);
  await runOk("umount", [path]);
  expect(isMounted(path)).toBe(false);
  expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
});

test("the mount process stays in the helper's process group until it has mounted, as an automounter requires", async () => {
  const path = mountpoint();
  const trace = join(directory, "trace");
  // strace runs as a grandchild, so that the helper's exit is seen.
  const strace = ["-D", "-f", "--seccomp-bpf", "-qq", "-e", "trace=mount,setsid,setpgid", "-e", "signal=none", "-o", trace];
  await runOk("sh", ["-c", 'exec strace "$@" >/dev/null 2>&1', "sh", ...strace, HELPERS[0], `${node.addr}/t`, path, "-o", options()]);
  const pid = findRuntimeEntry(path)?.pid;
  await runOk("umount", [path]);
  expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
  expect(readFileSync(trace, "utf8").match(new RegExp(`(?<=^${pid} +)\\w+(?=\\()`, "gm"))).toEqual(["mount", "setsid"]);
});

test("ro: mounts read only", async () => {
  const path = mountpoint();
  await runOk("mount", ["-t", "kiseki", `${node.addr}/t`, path, "-o", options("ro")]);
  expect(await runOk("cat", [join(path, "file")])).toBe("by mount\n");
  expect((await run("touch", [join(path, "file")])).stderr).toContain("Read-only file system");
  await runOk("umount", [path]);
});

/** The mount's restrictions on set-id programs and devices. */
const restrictions = (path: string) =>
  mountinfo(path)
    .match(/\bno(suid|dev)\b/g)
    ?.join() ?? "";

test("[BOOT-3] set-id programs and devices work only with allow_suid and allow_dev", async () => {
  const path = mountpoint();
  const mount = (...words: string[]) => runOk("mount", ["-t", "kiseki", `${node.addr}/t`, path, "-o", options("allow_other", ...words)]);
  const use = () => run("bash", ["-c", "setpriv --reuid 65534 ./id -u; head -c 3 zero | tr '\\0' x"], { cwd: path });
  await mount("allow_suid,allow_dev");
  await runOk("bash", ["-c", "mknod zero c 1 5 && install -m 4755 /usr/bin/id id"], { cwd: path });
  await runOk(KISEKI, ["mount", "--replace", path]);
  expect(await use()).toMatchObject({ stdout: "0\nxxx", stderr: "" });
  await runOk("umount", [path]);
  await mount();
  expect(await use()).toMatchObject({ stdout: "65534\n", stderr: expect.stringContaining("Permission denied") });
  for (const [words, expected] of [
    ["defaults", "nosuid,nodev"],
    ["suid,allow_suid", "nodev"],
    ["ro", "nodev"],
    ["nosuid,dev,allow_dev", "nosuid"],
  ]) {
    await runOk("mount", ["-o", `remount,${words}`, path]);
    expect([words, restrictions(path)]).toEqual([words, expected]);
  }
  await runOk("umount", [path]);
});

test.each([
  ["kiseki", "SPEC", "defaults", "nosuid,nodev"],
  ["fuse.kiseki", "SPEC", "defaults", "nosuid,nodev"],
  ["fuse", "/sbin/mount.kiseki#SPEC", "defaults", "nosuid,nodev"],
  ["fuse", `${KISEKI}#mount`, "nodev", "nosuid,nodev"],
  ["kiseki", "SPEC", "allow_suid,allow_dev,nodev", "nodev"],
])("[BOOT-3] fstab with the type %s, the source %s and %s gives %s", async (type, source, words, expected) => {
  const [path, fstab] = [mountpoint(), join(directory, "fstab-set-id")];
  writeFileSync(fstab, `${source.replace("SPEC", `${node.addr}/t`)} ${path} ${type} ${options(`data_addr=${node.addr}`, words)} 0 0\n`);
  await runOk("mount", ["--fstab", fstab, path]);
  expect(restrictions(path)).toBe(expected);
  if (type !== "fuse") await runOk("mount", ["--fstab", fstab, "-o", "remount,nosuid", path]);
  expect(restrictions(path)).toBe("nosuid,nodev");
  await runOk(KISEKI, ["umount", path]);
});

test("[BOOT-3] a live upgrade revokes the suid and dev that an earlier helper has added, but not those of kiseki mount", async () => {
  const path = mountpoint();
  await runOk("/sbin/mount.kiseki", [`${node.addr}/t`, path, "-o", `suid,dev,${options("sync")}`]);
  expect(restrictions(path)).toBe("");
  await runOk(KISEKI, ["mount", "--replace", path]);
  expect([restrictions(path), mountinfo(path)]).toEqual(["nosuid,nodev", expect.stringContaining(" rw,sync,")]);
  await runOk(KISEKI, ["umount", path]);
  await runOk(KISEKI, ["mount", path, "--data-addr", node.addr, "-o", options("suid,dev")]);
  await runOk(KISEKI, ["mount", "--replace", path]);
  expect(restrictions(path)).toBe("");
  await runOk(KISEKI, ["umount", path]);
});

test("an fstab line with options that only mount and systemd read", async () => {
  const path = mountpoint();
  const fstab = join(directory, "fstab");
  const words = options("_netdev,nofail,noauto,x-systemd.automount,rw");
  writeFileSync(fstab, `# a comment\n${node.addr}/t/default  ${path}  kiseki  ${words}  0  0\n`);
  await runOk("mount", ["--fstab", fstab, path]);
  expect(await runOk("cat", [join(path, "file")])).toBe("by mount\n");
  // Already mounted: mount -a leaves it alone.
  await runOk("mount", ["--fstab", fstab, "-a"]);
  await runOk("umount", [path]);
  expect(await mountProcessEnded(path, END_TIMEOUT_MS)).toBe(true);
  writeFileSync(fstab, `${node.addr}/t/default  ${path}  kiseki  ${options("_netdev")}  0  0\n`);
  await runOk("mount", ["--fstab", fstab, "-a"]);
  expect(isMounted(path)).toBe(true);
  await runOk("umount", [path]);
});

test("a failure prints one line and exits with a status of mount(8)", async () => {
  const path = mountpoint();
  const mount = (source: string, ...more: string[]) => run("mount", ["-t", "kiseki", source, path, "-o", options(...more)]);
  const unreachable = await mount("127.0.0.1:9/t/default");
  expect(unreachable).toMatchObject({ status: 32, stderr: expect.stringMatching(/^kiseki: .*connection refused.*\n$/) });
  const noNamespace = await mount(`${node.addr}/t/nosuch`);
  expect(noNamespace).toMatchObject({ status: 32, stderr: expect.stringMatching(/^kiseki: .*no namespace nosuch.*\n$/) });
  expect(await mount(`${node.addr}/other/default`)).toMatchObject({
    status: 32,
    stderr: expect.stringMatching(/^kiseki: .*of tenant t, not of other.*\n$/),
  });
  expect(await mount(`${node.addr}/t/default`, "colour=red")).toMatchObject({
    status: 1,
    stderr: expect.stringMatching(/^kiseki: .*colour=red.*\n$/),
  });
  expect(isMounted(path)).toBe(false);
});

test("remount changes only the named options, through mount(8) with and without fstab, and through kiseki mount", async () => {
  const path = mountpoint();
  const fstab = join(directory, "fstab-remount");
  writeFileSync(fstab, `${node.addr}/t/default  ${path}  kiseki  ${options("_netdev,nosuid,nodiratime")}  0  0\n`);
  await runOk("mount", ["--fstab", fstab, path]);
  const flags = () => mountinfo(path).split(" ")[5]?.split(",") ?? [];
  const touch = () => run("touch", [join(path, "touched")]);
  expect(flags()).toEqual(expect.arrayContaining(["rw", "nosuid"]));
  expect((await touch()).status).toBe(0);
  const ways: [string, (words: string) => Promise<unknown>][] = [
    ["mount(8)", (words) => runOk("mount", ["-o", `remount,${words}`, path])],
    ["mount(8) and fstab", (words) => runOk("mount", ["--fstab", fstab, "-o", `remount,${words}`, path])],
    ["kiseki mount", (words) => runOk(KISEKI, ["mount", path, "-o", `remount,${words}`])],
  ];
  for (const [name, way] of ways) {
    await way("ro");
    expect({ name, flags: flags() }).toEqual({ name, flags: expect.arrayContaining(["ro", "nosuid"]) });
    expect((await touch()).stderr).toContain("Read-only file system");
    await way("rw");
    expect({ name, flags: flags() }).toEqual({ name, flags: expect.arrayContaining(["rw", "nosuid"]) });
    expect((await touch()).status).toBe(0);
  }
  await runOk(KISEKI, ["mount", path, "-o", "remount,noexec,nodiratime,relatime"]);
  expect(flags()).toEqual(expect.arrayContaining(["noexec", "nosuid", "nodiratime", "relatime"]));
  const none = await run(KISEKI, ["mount", directory, "-o", "remount,ro"]);
  expect(none).toMatchObject({ status: 1, stderr: expect.stringMatching(/^kiseki: .*no kiseki mount to change.*\n$/) });
  await runOk("umount", [path]);
});

/**
 * The options of mount(8), "FILESYSTEM-INDEPENDENT MOUNT OPTIONS", and of docs/use/MOUNT.md. Each has the text that mountinfo must show,
 * and the text that it must not. The options of a group affect different flags, so one mount checks them all.
 */
const WORD_GROUPS: readonly (readonly [word: string, shows: string | null, hides: string | null])[][] = [
  [
    ["defaults", "nosuid", null],
    ["atime", "relatime", "noatime"],
    ["async", null, null],
    ["nofail", null, null],
  ],
  [
    ["group", "nosuid", null],
    ["noatime", "noatime", null],
    ["diratime", null, "nodiratime"],
    ["lazytime", null, null],
  ],
  [
    ["owner", "nosuid", null],
    ["relatime", "relatime", "noatime"],
    ["nodiratime", null, null],
    ["silent", null, null],
  ],
  [
    ["user", "noexec", null],
    ["norelatime", null, null],
    ["sync", "sync", null],
    ["x-anything", null, null],
  ],
  [
    ["users", "noexec", null],
    ["strictatime", "relatime", "noatime"],
    ["dirsync", "dirsync", null],
    ["X-anything", null, null],
  ],
  [
    ["allow_suid", null, "nosuid"],
    ["nodev", "nodev", null],
    ["exec", null, "noexec"],
    ["nostrictatime", null, null],
    ["loud", null, null],
  ],
  [
    ["nosuid", "nosuid", null],
    ["allow_dev", null, "nodev"],
    ["ro", "ro", "rw"],
    ["auto", "relatime", "noatime"],
    ["nolazytime", null, null],
  ],
  [
    ["noexec", "noexec", null],
    ["rw", "rw", null],
    ["noauto", null, null],
    ["nouser", null, null],
    ["_netdev", null, null],
    ["noiversion", null, null],
    ["nomand", null, null],
  ],
];

test("each generic option of mount(8) is accepted through mount(8), fstab and kiseki mount", async () => {
  const source = `${node.addr}/t/default`;
  const direct = ["--data-addr", node.addr, "--tenant", "t", "--credentials", credentials];
  const [byMount, byFstab, byKiseki] = [mountpoint(), mountpoint(), mountpoint()];
  const fstab = join(directory, "fstab-word");
  const ways: [way: string, path: string, mount: (words: string) => Promise<unknown>][] = [
    ["mount(8)", byMount, (words) => runOk("mount", ["-t", "kiseki", source, byMount, "-o", options(words)])],
    ["fstab", byFstab, () => runOk("mount", ["--fstab", fstab, byFstab])],
    [
      "kiseki mount",
      byKiseki,
      (words) => runOk(KISEKI, ["mount", byKiseki, ...direct, "-o", `${words},log_file=${join(directory, "words.log")}`]),
    ],
  ];
  for (const group of IS_LONG ? WORD_GROUPS.flat().map((alone) => [alone]) : WORD_GROUPS) {
    const words = group.map(([word]) => word).join();
    writeFileSync(fstab, `${source}  ${byFstab}  kiseki  ${options(words)}  0  0\n`);
    await Promise.all(
      ways.map(async ([way, path, mount]) => {
        await mount(words);
        // The per-mount options and the filesystem's options.
        const [, , , , , own, ...rest] = mountinfo(path).split(" ");
        const flags = `${own},${rest.at(-1)}`.split(",");
        for (const [word, shows, hides] of group) {
          const hidden = hides !== null && own?.split(",").includes(hides);
          expect({ word, way, shows: shows === null || flags.includes(shows), hidden }).toEqual({ word, way, shows: true, hidden: false });
        }
        await runOk("umount", [path]);
      }),
    );
  }
});

test("unsupported generic options are refused by name", async () => {
  const path = mountpoint();
  for (const word of ["mand", "iversion"]) {
    const result = await run("mount", ["-t", "kiseki", `${node.addr}/t/default`, path, "-o", options(word)]);
    expect(result).toMatchObject({ status: 1, stderr: `kiseki: -o ${word}: unknown mount option; see: kiseki mount --help\n` });
  }
});

test("fsname and subtype change the mount table, and commands still find the mount and its node", async () => {
  const path = mountpoint();
  const mount = ["-t", "kiseki", `${node.addr}/t/default`, path, "-o"];
  await runOk("mount", [...mount, options("fsname=my data")]);
  await runOk("mount", ["-o", "remount,noexec", path]);
  expect(await runOk("findmnt", ["-rno", "SOURCE,FSTYPE", path])).toBe("my\\x20data fuse.kiseki\n");
  await runOk(KISEKI, ["umount", path]);

  await runOk("mount", [...mount, options("fsname=home,subtype=site")]);
  expect(await runOk("findmnt", ["-rno", "SOURCE,FSTYPE", path])).toBe("home fuse.site\n");
  expect((await run("mount", [...mount, options()])).stderr).toContain("mounted there already");
  await runOk(KISEKI, ["mount", "--replace", path]);
  expect((await run(KISEKI, ["mount", "--replace", path, "-o", "subtype=other"])).stderr).toContain("subtype: can't be changed");
  await runOk(KISEKI, ["snapshot", "create", path, "named"]);
  expect(await runOk(KISEKI, ["snapshot", "list", path])).toContain("named");
  expect(await runOk(KISEKI, ["umount", path])).toContain("flushed and unmounted");
});
