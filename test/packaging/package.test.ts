/**
 * scripts/package. The .deb is installed on an overlay of this machine's root directory, which reveals every file that the package or
 * kiseki leaves behind. In a long run, the aarch64 binary runs under QEMU.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { copyFileSync, existsSync, mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from "node:fs";
import { dirname, join } from "node:path";
import { VERSION } from "#common/version.ts";
import { mountpoint } from "../support/cli.ts";
import { cleanEnvironment, cleanUp, FORGET_MOUNTS, KISEKI, onCleanUp, run, runOk, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { withoutProgress } from "../support/progress.ts";

afterAll(cleanUp);

const REPO = join(import.meta.dir, "../..");
const PACKAGES = join(REPO, "dist/packages");
const LONG_TIMEOUT = { timeoutMs: 280_000 };

const sums = () => runOk("sh", ["-c", "sha256sum *x86_64.rpm *amd64.deb *amd64.oci.tar"], { cwd: PACKAGES });

beforeAll(async () => {
  await runOk(join(REPO, "scripts/package"), ["--built", "x86_64"], LONG_TIMEOUT);
});

test.each([
  [".deb", 'dpkg-deb --extract "$0"/*_amd64.deb .'],
  [".rpm", 'rpm2cpio "$0"/*.x86_64.rpm | cpio --extract --make-directories --quiet'],
])("the %s has every file that its manual names or links to", async (_, unpack) => {
  const root = tempDirectory("unpacked-");
  await runOk("bash", ["-o", "pipefail", "-c", unpack, PACKAGES], { cwd: root });
  const manual = join(root, "usr/share/doc/kiseki");
  const wanted = [...new Bun.Glob("**/*.md").scanSync(manual)].flatMap((page) => {
    const text = readFileSync(join(manual, page), "utf8");
    const found = (pattern: RegExp): string[] => [...text.matchAll(pattern)].map(([, path = ""]) => path);
    return [
      ...found(/\]\((?!\w+:)([^)#]+)/g).map((link) => join(manual, dirname(page), link)),
      ...found(/`(contrib\/(?!package)[\w./@-]+)`/g).map((path) => join(manual, path)),
      ...found(/(\/usr\/share\/kiseki[\w./@-]*)/g).map((path) => join(root, path)),
    ];
  });
  const named = ["slurm/prolog.sh", "slurm/kiseki.conf", "prometheus/kiseki.rules.yml", "grafana/kiseki.json"];
  expect(wanted).toEqual(
    expect.arrayContaining([...named.map((path) => join(root, "usr/share/kiseki", path)), join(manual, "docs/use/SLURM.md")]),
  );
  expect(wanted.filter((path) => !existsSync(path))).toEqual([]);
  for (const unit of ["kiseki-backup.service", "kiseki-backup.timer"])
    expect(readFileSync(join(root, "usr/lib/systemd/system", unit), "utf8")).not.toContain("/usr/local/");
  for (const script of ["prolog.sh", "task-prolog.sh", "epilog.sh"]) {
    expect(statSync(join(root, "usr/share/kiseki/slurm", script)).mode & 0o777).toBe(0o755);
  }
});

test("both packages check the running mounts before they replace a file", async () => {
  const script = readFileSync(join(REPO, "contrib/package/preinst"), "utf8").replace("#!/bin/sh\n", "").trim();
  for (const print of ["dpkg-deb --info *_amd64.deb preinst", "rpm --query --package --queryformat '%{PREIN}' *.x86_64.rpm"])
    expect(await runOk("sh", ["-c", print], { cwd: PACKAGES })).toContain(script);
});

test("the image's digests lead to a root directory in which its entry point runs", async () => {
  const [layout, root] = [tempDirectory("layout-"), tempDirectory("image-")];
  await runOk("tar", ["-xf", join(PACKAGES, `kiseki_${VERSION}_amd64.oci.tar`), "-C", layout]);
  const blob = ({ digest, size }: { digest: string; size: number }): string => {
    const path = join(layout, "blobs", digest.replace(":", "/"));
    const bytes = readFileSync(path);
    expect({ digest: `sha256:${Bun.SHA256.hash(bytes, "hex")}`, size: bytes.length }).toEqual({ digest, size });
    return path;
  };
  const [entry] = (await Bun.file(join(layout, "index.json")).json()).manifests;
  expect(entry.annotations["org.opencontainers.image.ref.name"]).toBe(`localhost/kiseki:${VERSION}`);
  const manifest = await Bun.file(blob(entry)).json();
  const { architecture, config, rootfs } = await Bun.file(blob(manifest.config)).json();
  expect([architecture, rootfs.diff_ids]).toEqual(["amd64", [manifest.layers[0].digest]]);
  await runOk("tar", ["-xf", blob(manifest.layers[0]), "-C", root]);
  const inRoot = ["--mount", "--pid", "--fork", "--mount-proc", `--root=${root}`];
  const mountDevices = ["--mount", "sh", "-c", 'mount --rbind /dev "$0/dev" && exec unshare "$@"', root];
  expect(await runOk("unshare", [...mountDevices, ...inRoot, ...config.Entrypoint, "--version"])).toBe(await runOk(KISEKI, ["--version"]));
});

/** Runs in private mount, network and PID namespaces. $1 is a directory, $2 the .deb. Changed files end up in $1/upper. */
const ON_THE_OVERLAY = `
set -e
${FORGET_MOUNTS}
ip link set lo up
mount -t tmpfs tmpfs "$1"
mkdir "$1/upper" "$1/work" "$1/root"
mount -t overlay overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" "$1/root"
mount -t proc proc "$1/root/proc"
mount --rbind /dev "$1/root/dev"
for directory in run tmp mnt; do mount -t tmpfs -o mode=1777 tmpfs "$1/root/$directory"; done
cp "$2" "$1/root/run/kiseki.deb"
cp "$0" "$1/root/run/script"
# A machine that has run the tests has some of these.
for directory in etc/kiseki var/lib/kiseki var/log/kiseki; do rm -rf "$1/root/$directory"; done
# Each installation would otherwise index all manual pages of the machine.
rm -f "$1/root/var/lib/man-db/auto-update"
# All that is new, but for what dpkg, its triggers and the programs that add users keep for themselves.
left() {
  find "$1/upper" -mindepth 1 ! -type c | sed "s,^$1/upper,," | while IFS= read -r path; do
    [ -d "$1/upper$path" ] && [ -d "$path" ] && [[ $path != */kiseki ]] || printf '%s\\n' "$path"
  done | grep -vE '^/(var/lib/dpkg|var/cache|var/log/(dpkg|apt)|etc/(passwd|group|shadow|gshadow|subuid|subgid)-?$|etc/.pwd.lock|etc/ld.so.cache|var/lib/systemd)' || true
}
chroot "$1/root" bash -e /run/script use
echo "--- left: $(left "$1" | sed 's,^/var/lib/kiseki/.*,/var/lib/kiseki/...,' | sort -u | tr '\\n' ' ')"
chroot "$1/root" bash -e /run/script again
echo "--- left: $(left "$1" | tr '\\n' ' ')"
`;

const IN_IT = `
export DEBIAN_FRONTEND=noninteractive HOME=/root PATH=/usr/sbin:/usr/bin:/sbin:/bin
unset TMPDIR
purge() { dpkg --purge kiseki 2>&1 | grep "^kiseki:" || true; }
if [ "$1" = again ]; then
  rm -r /etc/kiseki /var/lib/kiseki
  dpkg -i /run/kiseki.deb > /run/dpkg.log 2>&1 || { cat /run/dpkg.log; exit 1; }
  purge
  ! getent passwd kiseki
  exit
fi
dpkg -i /run/kiseki.deb > /run/dpkg.log 2>&1 || { cat /run/dpkg.log; exit 1; }
dpkg -L kiseki | grep -cE '/(umount.fuse.kiseki|plocate-updatedb.service.d/10-kiseki.conf|kiseki-mount.1.gz|mount.kiseki.8.gz|completions/kiseki|_kiseki|kiseki.fish|system/kiseki-node.service)$'
install -d -o kiseki -g kiseki -m 700 /var/lib/kiseki # as StateDirectory= does
export KISEKI_LISTEN=127.0.0.1:9100 KISEKI_SERVE_OPTIONS=
start_node() {
  command=$(sed -n 's/^ExecStart=//p' /usr/lib/systemd/system/kiseki-node.service)
  setpriv --reuid=kiseki --regid=kiseki --clear-groups bash -c "exec $command" >> /run/node.log 2>&1 &
  node=$!
  for i in $(seq 600); do [ -e /var/lib/kiseki/listen ] && break; sleep 0.1; done
}
start_node
kiseki tenant create acme --ca /var/lib/kiseki/pki --out /etc/kiseki/acme.json > /dev/null
find /var/lib/kiseki ! -user kiseki
mkdir /mnt/data
echo "localhost:9100/acme/default /mnt/data kiseki _netdev,nofail 0 0" > /run/fstab
mount --fstab /run/fstab -a
echo "by fstab" > /mnt/data/file
umount /mnt/data
mount --fstab /run/fstab /mnt/data
cat /mnt/data/file
# Its credentials get a passphrase that is in no file.
kiseki tenant create sealed --ca /var/lib/kiseki/pki --out /etc/kiseki/sealed.json > /dev/null
mkdir /mnt/sealed
kiseki-client-fuse mount /mnt/sealed --data-addr localhost:9100 --tenant sealed
(umask 077; echo secret > /run/passphrase)
kiseki tenant passphrase /etc/kiseki/sealed.json --new-passphrase-file /run/passphrase > /dev/null
pid_of() { kiseki cache stats "$1" --json | grep -o '"pid":[0-9]*'; }
data=$(pid_of /mnt/data) sealed=$(pid_of /mnt/sealed)
# An upgrade, with a node that is started anew as by postinst and is slow to come back, under programs that write and read.
mkdir /mnt/data/load
( while [ ! -e /run/stop ]; do seq 1000 > /mnt/data/load/new && mv /mnt/data/load/new /mnt/data/load/file && cmp /mnt/data/load/file <(seq 1000) || exit 1; done ) & load=$!
kill $node
wait $node
dpkg -i /run/kiseki.deb > /run/dpkg.log 2>&1 & upgrade=$!
until grep -q "^Setting up" /run/dpkg.log; do sleep 0.1; done
start_node
wait $upgrade || { cat /run/dpkg.log; exit 1; }
[ "$(pid_of /mnt/data)" = "$data" ] || echo "another process has the mount"
[ "$(pid_of /mnt/sealed)" != "$sealed" ] || grep "^kiseki:" /run/dpkg.log
sleep 1
touch /run/stop
wait $load && echo "upgraded under load"
logrotate --debug /etc/logrotate.d/kiseki > /run/logrotate.log 2>&1 || { cat /run/logrotate.log; exit 1; }
purge # while it is mounted
if mountpoint -q /mnt/data; then echo "still mounted"; exit 1; fi
kill $node
wait $node
`;

test("the .deb installs, runs a node as its user and mounts from fstab; an upgrade replaces mounts live; a purge unmounts and leaves only keys and data", async () => {
  const directory = tempDirectory("package-");
  const script = join(directory, "script");
  writeFileSync(script, IN_IT);
  const deb = readdirSync(PACKAGES).find((name) => name.endsWith("_amd64.deb")) ?? "";
  const namespaces = ["--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"];
  const root = join(directory, "root");
  mkdirSync(root);
  const result = await run("unshare", [...namespaces, "bash", "-c", ON_THE_OVERLAY, script, root, join(PACKAGES, deb)], LONG_TIMEOUT);
  expect(result.stderr).toBe("");
  expect(withoutProgress(result.stdout).split("\n")).toEqual([
    "9",
    "by fstab",
    "another process has the mount",
    "kiseki: /mnt/sealed: not upgraded, the old process still serves it: a passphrase is needed and there is no terminal to ask on: use --passphrase-file FILE; to try again: kiseki mount --replace /mnt/sealed",
    "upgraded under load",
    "kiseki: /etc/kiseki is kept: it has keys or data that exist nowhere else; delete it yourself if nobody needs them",
    "kiseki: /var/lib/kiseki is kept: it has keys or data that exist nowhere else; delete it yourself if nobody needs them",
    "--- left: /etc/kiseki /etc/kiseki/acme.json /etc/kiseki/sealed.json /var/lib/kiseki /var/lib/kiseki/... ",
    "--- left: ",
    "",
  ]);
  expect(result.status).toBe(0);
});

/** Runs a script of test/systemd on a machine whose process 1 is systemd, with the packages in /run/test. */
async function underSystemd(script: string) {
  const directory = tempDirectory("systemd-");
  mkdirSync(join(directory, "disk"));
  copyFileSync(join(import.meta.dir, "../systemd", script), join(directory, "script"));
  copyFileSync(join(REPO, "docs/operate/RECOVERY.md"), join(directory, "RECOVERY.md"));
  for (const name of readdirSync(PACKAGES)) {
    if (name.endsWith("_amd64.deb")) copyFileSync(join(PACKAGES, name), join(directory, "kiseki.deb"));
    if (name.endsWith(".x86_64.rpm")) copyFileSync(join(PACKAGES, name), join(directory, "kiseki.rpm"));
  }
  return await run(join(import.meta.dir, "../systemd/boot.sh"), [directory], LONG_TIMEOUT);
}

test("under systemd: node, mounts by unit and by fstab, scrubs, restarts after a kill, a live upgrade, and a final flush before a purge", async () => {
  const result = await underSystemd("units.sh");
  expect(result.stdout.split("\n")).toEqual([
    "node: active, as kiseki",
    "by fstab: by unit",
    "its process killed: by unit",
    "systemd has not noticed",
    "mounted again after all of it was killed",
    "success",
    "updated under load",
    "systemd knows the new processes",
    "after it: active active active ",
    "written last",
    "",
  ]);
  expect(result).toMatchObject({ status: 0, stderr: "" });
});

test("under systemd, backups are off without a destination, and the timer makes one as the manual sets it up", async () => {
  const result = await underSystemd("backups.sh");
  expect(result.stdout.split("\n")).toEqual([
    "timer: disabled",
    "no destination: inactive, 0 backups",
    "root's directory: failed, 0 backups",
    "in /var/tmp: inactive, 1 backups",
    "by the timer: 1 namespace",
    "purged: inactive",
    "",
  ]);
  expect(result).toMatchObject({ status: 0, stderr: "" });
});

longTest(
  "[BOOT-1, BOOT-2] under systemd, mounts wait for a late node, and neither a logout nor a power-off loses closed files",
  async () => {
    const result = await underSystemd("power-off.sh");
    const kinds = ["bg", "command", "logout", "retry", "unit", "user"];
    expect(result.stdout.split("\n")).toEqual([...kinds.map((kind) => `${kind}: 20 files`), ""]);
    expect(result).toMatchObject({ status: 0, stderr: "" });
  },
);

longTest("the .rpm under systemd installs and upgrades without interrupting a mount; its removal keeps keys and data", async () => {
  const result = await underSystemd("rpm.sh");
  expect(result.stdout.split("\n")).toEqual([
    `installed: ${VERSION}, user kiseki, 0 files are not as they should be`,
    "updated: kept",
    "inactive",
    "",
  ]);
  expect(result).toMatchObject({ status: 0, stderr: "" });
});

// Each builds the packages again, which takes a minute.
if (process.env.KISEKI_TEST_LONG !== undefined) {
  test("the same commit gives the same packages", async () => {
    const before = await sums();
    await runOk(join(REPO, "scripts/package"), ["--built", "x86_64"], LONG_TIMEOUT);
    expect(await sums()).toBe(before);
  });

  test("the aarch64 binary runs a node, a tenant and a mount under QEMU, and reads the files of a native mount", async () => {
    await runOk(join(REPO, "scripts/package"), ["--binary", "aarch64"], LONG_TIMEOUT);
    const directory = tempDirectory("arm-");
    const emulated = ["qemu-aarch64-static", "-L", join(REPO, "dist/aarch64/root"), join(REPO, "dist/aarch64/kiseki")];
    const data = join(directory, "node");
    const node = Bun.spawn([...emulated, "serve", "--data-dir", data, "--listen", "127.0.0.1:0"], {
      env: cleanEnvironment(),
      stdio: ["ignore", "ignore", "ignore"],
    });
    const endNow = () => node.kill("SIGKILL");
    onCleanUp({ end: endNow, endNow });
    while (!existsSync(join(data, "listen"))) {
      expect(node.exitCode).toBeNull();
      await Bun.sleep(100);
    }
    const [program = "", ...before] = emulated;
    const credentials = join(directory, "acme.json");
    await runOk(program, [...before, "tenant", "create", "acme", "--ca", join(data, "pki"), "--out", credentials], LONG_TIMEOUT);
    const path = mountpoint();
    const addr = readFileSync(join(data, "listen"), "utf8").trim();
    await runOk(
      KISEKI,
      ["mount", path, "--data-addr", addr, "--credentials", credentials, "--log-file", join(directory, "log")],
      LONG_TIMEOUT,
    );
    await runOk("bash", ["-c", "seq 100000 > numbers; sync numbers; cmp <(seq 100000) numbers"], { cwd: path, ...LONG_TIMEOUT });
    await runOk(KISEKI, ["umount", path], LONG_TIMEOUT);
    // A mount re-executes its binary, so QEMU must be registered with the kernel. In a user namespace (Linux 6.7), the registration affects
    // only this test.
    const script = `
    ${FORGET_MOUNTS}
    exec unshare --user --map-root-user --mount bash -ec '
      mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
      cat /usr/lib/binfmt.d/qemu-aarch64.conf > /proc/sys/fs/binfmt_misc/register
      "$ARM" mount ${path} --data-addr ${addr} --credentials ${credentials} --log-file ${directory}/arm.log --cache-dir ${directory}/cache
      seq 100000 | cmp - ${path}/numbers
      seq 200000 > ${path}/more
      dd if=${path}/more iflag=direct bs=1M status=none | cmp - <(seq 200000)
      "$ARM" umount ${path}'`;
    const env = { ARM: join(REPO, "dist/aarch64/kiseki"), QEMU_LD_PREFIX: join(REPO, "dist/aarch64/root") };
    expect(await runOk("unshare", ["--mount", "bash", "-c", script], { env, ...LONG_TIMEOUT })).toBe(`${path}: flushed and unmounted\n`);
    node.kill();
    expect(await node.exited).toBe(0);
  });
}
