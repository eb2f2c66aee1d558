/** The binary on a system with an old glibc and no libfuse, as RHEL 8 has in effect: its libfuse 3.3 is too old to be used. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { copyFileSync, mkdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { fetchPortableLibfuse } from "../../scripts/debian/libfuse.ts";
import { debianRoot } from "../../scripts/debian/packages.ts";
import { cleanUp, FORGET_MOUNTS, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";

const REPO = join(import.meta.dir, "../..");
const EMBEDDED = join(REPO, "dist/libfuse3.so.3");
/** RHEL 8's. */
const OLDEST_GLIBC_MINOR = 28;
/** Includes the first download of Debian 11's packages. */
const TIMEOUT_MS = 300_000;

setDefaultTimeout(TIMEOUT_MS);
afterAll(cleanUp);

const debian11 = () =>
  debianRoot({ suite: "bullseye", architecture: "amd64", packages: ["bash", "coreutils", "diffutils", "mount"], withDependencies: true });

/** The minor number of the newest GLIBC_2.x symbol version that an ELF file requires. */
async function requiredGlibcMinor(path: string): Promise<number> {
  const versions = await runOk("readelf", ["--version-info", "--wide", path]);
  return Math.max(...[...versions.matchAll(/Name: GLIBC_2\.(\d+)/g)].map(([, minor]) => Number(minor)));
}

test("the binary and the libfuse inside it require no symbol version after GLIBC_2.28", async () => {
  expect(readFileSync(KISEKI).includes(readFileSync(EMBEDDED))).toBeTrue();
  expect(await requiredGlibcMinor(EMBEDDED)).toBe(OLDEST_GLIBC_MINOR);
  expect(await requiredGlibcMinor(KISEKI)).toBeWithin(1, OLDEST_GLIBC_MINOR + 1);
});

test("the libfuse for aarch64 requires no symbol version after GLIBC_2.28", async () => {
  const library = join(tempDirectory("libfuse-"), "libfuse3.so.3");
  await fetchPortableLibfuse("arm64", library);
  expect(await runOk("readelf", ["--file-header", library])).toContain("AArch64");
  expect(await requiredGlibcMinor(library)).toBe(OLDEST_GLIBC_MINOR);
});

test.each([
  ["libc", "libc.so.6", "memfd_create"],
  ["librt", "librt.so.1 libc.so.6", "aio_read"],
])("every function that ffi/%s binds at run time is in %s of glibc 2.28", async (directory, libraries, example) => {
  const root = await debian11();
  const symbols = await runOk("readelf", [
    "--dyn-syms",
    "--wide",
    ...libraries.split(" ").map((name) => join(root, "lib/x86_64-linux-gnu", name)),
  ]);
  const old = [...symbols.matchAll(/ (\w+)@@?GLIBC_2\.(\d+)/g)].filter(([, , minor]) => Number(minor) <= OLDEST_GLIBC_MINOR);
  const available = new Set(old.map(([, name]) => name));
  const bound = [...new Bun.Glob(`ffi/${directory}/*.ts`).scanSync(REPO)].flatMap(
    (file) => readFileSync(join(REPO, file), "utf8").match(/\w+(?=: \{\s+args:)/g) ?? [],
  );
  expect(bound).toContain(example);
  expect(bound.filter((name) => !available.has(name))).toEqual([]);
});

test("a mirror that serves another file than the pinned one is refused", async () => {
  const mirror = tempDirectory("mirror-");
  await Bun.write(join(mirror, "pool/main/f/fuse3/libfuse3-3_3.10.3-2_amd64.deb"), "not the package");
  const target = join(mirror, "libfuse3.so.3");
  const fetchIt = `import { fetchPortableLibfuse } from "./scripts/debian/libfuse.ts"; await fetchPortableLibfuse("amd64", process.env.TARGET);`;
  const result = await run(process.execPath, ["-e", fetchIt], { cwd: REPO, env: { DEBIAN_MIRROR: `copy:${mirror}`, TARGET: target } });
  expect(result.stderr).toContain("libfuse3-3_3.10.3-2_amd64.deb has the wrong checksum; set DEBIAN_MIRROR");
  expect(await Bun.file(target).exists()).toBeFalse();
});

/** In a mount and PID namespace. $1: Debian 11, which becomes the read-only root; $2: its /tmp; $3: the script to run there. */
const ENTER = `
${FORGET_MOUNTS}
mount --bind -o ro "$1" "$1"
mount -t proc proc "$1/proc"
mount --rbind /dev "$1/dev"
mount -t tmpfs tmpfs "$1/run"
mount --bind "$2" "$1/tmp"
exec env TMPDIR=/tmp HOME=/tmp chroot "$1" bash -euc "$3"
`;

const IN_DEBIAN_11 = `
cd /tmp
ls /usr/lib/x86_64-linux-gnu/libc-2.*.so
! ls /usr/lib/x86_64-linux-gnu/libfuse* 2>/dev/null || exit 1
mount_it() { ./kiseki mount /tmp/mnt --data-addr "$NODE" --credentials t.json --cache-dir /tmp/cache --log-file /tmp/mount.log; }
serving_pid() { [[ $(./kiseki cache stats mnt --json) =~ \\"pid\\":([0-9]+) ]] && echo "\${BASH_REMATCH[1]}"; }
mount_it
[[ $(</proc/$(serving_pid)/maps) == *memfd:libfuse3.so.3* ]] && echo "the embedded libfuse is loaded"
cp -a /usr/bin mnt/
exec 3>>mnt/log
echo one >&3
./kiseki mount --replace /tmp/mnt >/dev/null
echo two >&3
exec 3>&-
./kiseki umount mnt
mount_it
diff -r --no-dereference /usr/bin mnt/bin
mnt/bin/cat mnt/log
./kiseki umount mnt
`;

test("in a Debian 11 root without libfuse, the binary mounts, replaces the mount process and reads back what it wrote", async () => {
  const node = await TestNode.start();
  const tmp = tempDirectory("debian11-");
  mkdirSync(join(tmp, "mnt"));
  copyFileSync(KISEKI, join(tmp, "kiseki"));
  copyFileSync(await node.credentials("t"), join(tmp, "t.json"));
  const unshare = ["--mount", "--pid", "--fork", "--kill-child", "bash", "-ec", ENTER, "enter", await debian11(), tmp, IN_DEBIAN_11];
  const result = await run("unshare", unshare, { env: { NODE: node.addr }, timeoutMs: TIMEOUT_MS });
  expect(result).toMatchObject({
    status: 0,
    stdout: [
      "/usr/lib/x86_64-linux-gnu/libc-2.31.so",
      "the embedded libfuse is loaded",
      "/tmp/mnt: flushed and unmounted",
      "one",
      "two",
      "/tmp/mnt: flushed and unmounted",
      "",
    ].join("\n"),
  });
});
