/** Mounting as a user who is not root, through fusermount3. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { chmodSync, chownSync, copyFileSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, FORGET_MOUNTS, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

const USER = 65534;

let node: TestNode;
let directory: string;

beforeAll(async () => {
  node = await TestNode.start();
  directory = tempDirectory("user-");
  for (const name of ["", "home", "tmp", "mnt", "foreign"]) {
    const path = join(directory, name);
    if (name !== "") mkdirSync(path);
    chmodSync(path, 0o755);
    if (name !== "foreign") chownSync(path, USER, USER);
  }
  const credentials = join(directory, "t.json");
  copyFileSync(await node.credentials("t"), credentials);
  chmodSync(credentials, 0o600);
  chownSync(credentials, USER, USER);
  writeFileSync(join(directory, "kiseki"), "");
});
afterAll(cleanUp);

interface Surroundings {
  /** Permissions of /dev/fuse. */
  deviceMode?: string;
  fuseConf?: string;
  /** A line of /etc/fstab. */
  fstab?: string;
  /** Mount options of /proc. */
  proc?: string;
}

/**
 * Runs a script as an ordinary user, in a mount and pid namespace of its own (all of it ends with the script): /mnt is the test's directory,
 * /dev/fuse and /etc/fuse.conf are as on Debian. In the script, kiseki_mount mounts /mnt/mnt.
 */
async function asUser(
  script: string,
  { deviceMode = "666", fuseConf = "", fstab = "", proc = "hidepid=0" }: Surroundings = {},
): ReturnType<typeof run> {
  writeFileSync(join(directory, "fuse.conf"), fuseConf);
  writeFileSync(join(directory, "fstab"), `${fstab}\n`);
  writeFileSync(
    join(directory, "script"),
    `kiseki_mount() { /mnt/kiseki mount /mnt/mnt --data-addr ${node.addr} --credentials /mnt/t.json "$@"; }\n${script}\n`,
  );
  const prepare = `
set -e
${FORGET_MOUNTS}
mount --bind "$1" /mnt
mount --bind "$2" /mnt/kiseki
mount -t tmpfs -o mode=755 none /dev
mknod -m 666 /dev/null c 1 3; mknod -m 666 /dev/zero c 1 5; mknod -m 444 /dev/urandom c 1 9; mknod -m 444 /dev/random c 1 8
mknod -m ${deviceMode} /dev/fuse c 10 229
[ -e /etc/fuse.conf ] || touch /etc/fuse.conf
mount --bind /mnt/fuse.conf /etc/fuse.conf
[ -e /etc/fstab ] || touch /etc/fstab
mount --bind /mnt/fstab /etc/fstab
mkdir /dev/sbin; cp -a /usr/sbin/. /dev/sbin/; ln -sf /mnt/kiseki /dev/sbin/mount.kiseki; mount --bind /dev/sbin /usr/sbin
mount -o remount,${proc} /proc
cd /
exec setpriv --reuid=${USER} --regid=${USER} --clear-groups env -i PATH="$PATH" HOME=/mnt/home TMPDIR=/mnt/tmp bash /mnt/script`;
  return await run("unshare", [
    "--mount",
    "--pid",
    "--fork",
    "--kill-child",
    "--mount-proc",
    "bash",
    "-c",
    prepare,
    "bash",
    directory,
    KISEKI,
  ]);
}

test("fstab's `user`: a user mounts and unmounts with mount(8) and umount(8), without the options that need root", async () => {
  const words = "user,noauto,credentials=/mnt/t.json,log_file=/mnt/home/fstab.log";
  const fstab = `${node.addr}/t/default /mnt/mnt kiseki ${words} 0 0`;
  const result = await asUser(
    "mount /mnt/mnt && echo x > /mnt/mnt/by-fstab && findmnt -no OPTIONS /mnt/mnt && umount /mnt/mnt && ls -A /mnt/mnt",
    { fstab },
  );
  expect(result).toMatchObject({ status: 0, stderr: "", stdout: expect.stringMatching(/^rw,nosuid,nodev,noexec,.*\n$/) });
});

test("a user mounts, owns the files, and unmounts with kiseki umount or fusermount3 -u", async () => {
  const result = await asUser(`
    set -e
    kiseki_mount; echo "mounted $?"
    echo mine > /mnt/mnt/file; mkdir /mnt/mnt/dir
    stat -c '%u:%g %a' /mnt/mnt/file
    /mnt/kiseki umount /mnt/mnt
    kiseki_mount
    cat /mnt/mnt/file
    fusermount3 -u /mnt/mnt; echo "unmounted $?"
    ls -A /mnt/mnt
    ls /mnt/home/.local/state/kiseki`);
  expect(result).toEqual({
    status: 0,
    stdout: `mounted 0\n${USER}:${USER} 644\n/mnt/mnt: flushed and unmounted\nmine\nunmounted 0\nmnt-mnt.log\n`,
    stderr: "",
  });
});

test("a user replaces the mount process while the mount is in use", async () => {
  const result = await asUser(`
    set -e
    kiseki_mount
    cd /mnt/mnt; exec 5>written; echo before >&5
    /mnt/kiseki mount --replace /mnt/mnt
    echo after >&5; exec 5>&-
    cat written; cd /
    /mnt/kiseki umount /mnt/mnt`);
  expect(result).toEqual({ status: 0, stdout: "before\nafter\n/mnt/mnt: flushed and unmounted\n", stderr: "" });
});

test("the client exits after fusermount3 -u, and after SIGTERM has unmounted", async () => {
  const result = await asUser(`
    kiseki_mount; fusermount3 -u /mnt/mnt
    for i in $(seq 200); do pgrep -f 'mount-process /mnt/mnt' > /dev/null || break; sleep 0.1; done; echo "ended $i" | sed 's/ 200/ never/; s/ [0-9]*$//'
    kiseki_mount; pkill -TERM -f 'mount-process /mnt/mnt'
    for i in $(seq 200); do pgrep -f 'mount-process /mnt/mnt' > /dev/null || break; sleep 0.1; done; echo "ended $i" | sed 's/ 200/ never/; s/ [0-9]*$//'
    grep -c /mnt/mnt /proc/self/mounts`);
  expect(result.stderr).toBe("");
  expect(result.stdout).toBe("ended\nended\n0\n");
});

test("[TRASH-2] a user restores their own file from a trash that another user's mount has created", async () => {
  await using other = await TestMount.mount(node, { args: ["-o", "trash_days=1"] });
  const script = `mkdir own; echo x > x; rm x; chown ${USER} . own; chown -R ${USER - 1} .kiseki; chmod -R a+rwX .kiseki; sync .`;
  await runOk("bash", ["-ec", script], { cwd: other.path });
  await other.unmount();
  const result = await asUser(`
    kiseki_mount -o trash_days=1; cd /mnt/mnt; echo back > own/f; rm own/f
    /mnt/kiseki trash restore own/f > /dev/null; cat own/f; cd /; /mnt/kiseki umount /mnt/mnt > /dev/null`);
  expect(result).toMatchObject({ stdout: "back\n", stderr: "" });
});

test("the next mount cleans up after a killed client", async () => {
  const result = await asUser(`
    # A scrub of an earlier test's dead pool would detach the dead mount.
    export KISEKI_CACHE_DIR=/mnt/home/killed-cache
    kiseki_mount; echo kept > /mnt/mnt/kept; sync /mnt/mnt/kept
    # Both are stopped first, because each would replace the other.
    for signal in STOP KILL; do pkill -$signal -f 'mount-(keeper|process) /mnt/mnt'; done
    for i in $(seq 200); do ls /mnt/mnt 2>&1 | grep -q 'not connected' && break; sleep 0.1; done
    ls /mnt/mnt 2>&1 | grep -c 'not connected'
    kiseki_mount; echo "mounted $?"; cat /mnt/mnt/kept; /mnt/kiseki umount /mnt/mnt`);
  expect(result).toMatchObject({ stdout: "1\nmounted 0\nkept\n/mnt/mnt: flushed and unmounted\n", stderr: "" });
});

test("the supervisor of a user's mount restarts its process, and open files keep their unsent writes", async () => {
  const result = await asUser(`
    set -e
    kiseki_mount -o acl
    exec 5> /mnt/mnt/survivor; echo before >&5; setfacl -m u:1:r /mnt/mnt/survivor; echo unsent >&5
    pid() { /mnt/kiseki cache stats /mnt/mnt --json | grep -o '"pid": *[0-9]*' | grep -o '[0-9]*$'; }
    first=$(pid); kill -KILL "$first"
    echo after >&5; exec 5>&-
    [ "$(pid)" != "$first" ]
    cat /mnt/mnt/survivor; getfacl -cnp /mnt/mnt/survivor | grep :1:
    /mnt/kiseki umount /mnt/mnt`);
  expect(result).toEqual({ status: 0, stdout: "before\nunsent\nafter\nuser:1:r--\n/mnt/mnt: flushed and unmounted\n", stderr: "" });
});

test("a user stages a dataset with a daemon, runs a command on a mount that adopts the pool, and warms up and releases another", async () => {
  const where = `--data-addr ${node.addr} --credentials /mnt/t.json`;
  const result = await asUser(`
    set -e
    /mnt/kiseki run /mnt/mnt ${where} -- bash -ec 'cd /mnt/mnt; mkdir train test; seq 100000 > train/f; seq 200000 > test/f'
    pool=$(/mnt/kiseki stage --daemon --dataset /train ${where} | grep -o '[0-9a-f]\\{32\\}' | head -n 1)
    /mnt/kiseki run /mnt/mnt ${where} --cache-pool-id "$pool" -- bash -ec '
      staged() { /mnt/kiseki info "/mnt/mnt/$1/f" --json | grep -o "staged[^,]*"; }
      staged train; seq 100000 | cmp - /mnt/mnt/train/f
      /mnt/kiseki warmup /mnt/mnt/test > /dev/null; staged test; /mnt/kiseki stage /mnt/mnt/test > /dev/null; staged test; seq 200000 | cmp - /mnt/mnt/test/f
      /mnt/kiseki stage --release /mnt/mnt/test > /dev/null; staged test
      exit 7' || echo "status $?"
    ls -A /mnt/mnt`);
  expect(result).toMatchObject({ status: 0, stdout: 'staged":"/train"\nstaged":null\nstaged":"/test"\nstaged":null\nstatus 7\n' });
});

test("allow_other needs user_allow_other in /etc/fuse.conf, and the message says so", async () => {
  const refused = await asUser("kiseki_mount -o allow_other; echo $?");
  expect(refused.stderr).toMatch(/^kiseki: .*user_allow_other.*\/etc\/fuse\.conf.*\n$/);
  expect(refused.stdout).toBe("1\n");
  const allowed = await asUser("kiseki_mount -o allow_other && /mnt/kiseki umount /mnt/mnt", { fuseConf: "user_allow_other\n" });
  expect(allowed).toEqual({ status: 0, stdout: "/mnt/mnt: flushed and unmounted\n", stderr: "" });
});

test("no access to /dev/fuse or the directory, or no fusermount3: exit status 1, and one line with the remedy", async () => {
  const device = await asUser("kiseki_mount; echo $?", { deviceMode: "600" });
  expect(device.stderr).toMatch(/^kiseki: .*\/dev\/fuse.*\n$/);
  expect(device.stdout).toBe("1\n");
  const foreign = await asUser(`/mnt/kiseki mount /mnt/foreign --data-addr ${node.addr} --credentials /mnt/t.json; echo $?`);
  expect(foreign.stderr).toMatch(/^kiseki: \/mnt\/foreign: .+\n$/);
  expect(foreign.stdout).toBe("1\n");
  const missing = await asUser("PATH=/nowhere; kiseki_mount; echo $?");
  expect(missing.stderr).toMatch(/^kiseki: .*fusermount3.*fuse3.*\n$/);
  expect(missing.stdout).toBe("1\n");
});

test("set-id bits and device nodes have no effect in a user's mount", async () => {
  const result = await asUser("kiseki_mount && grep /mnt/mnt /proc/self/mounts; /mnt/kiseki umount /mnt/mnt");
  expect(result.stdout).toMatch(/nosuid,nodev/);
});

test("[HOST-6] under hidepid, commands find, replace, flush and end a mount whose processes they cannot see", async () => {
  const result = await asUser(
    `
    set -e
    kiseki_mount
    field() { /mnt/kiseki status /mnt/mnt --json | python3 -c "import json, sys; print(json.load(sys.stdin)['$1'])"; }
    first=$(field pid)
    [ ! -e /proc/$first ]
    kill -0 $first
    field state
    /mnt/kiseki mount --replace /mnt/mnt
    second=$(field pid)
    [ $second != $first ]
    echo hidden > /mnt/mnt/hidden
    /mnt/kiseki umount /mnt/mnt
    kiseki_mount -o pid_file=/mnt/home/pid
    cat /mnt/mnt/hidden
    # A supervisor that is still starting dies of the signal, and is replaced.
    while grep -q ' /mnt/mnt ' /proc/self/mounts; do
      supervisor=$(cat /mnt/home/pid)
      kill $supervisor 2>/dev/null || true
      while kill -0 $supervisor 2>/dev/null; do sleep 0.1; done
      sleep 0.5
    done
    kiseki_mount
    kill -STOP $(field pid)
    /mnt/kiseki umount --force /mnt/mnt
    /mnt/kiseki run /mnt/mnt --data-addr ${node.addr} --credentials /mnt/t.json -- cat /mnt/mnt/hidden`,
    { proc: "hidepid=2" },
  );
  const lines = ["/mnt/mnt: flushed and unmounted", "hidden", "/mnt/mnt: unmounted; unflushed data is lost", "hidden", ""];
  expect(result).toMatchObject({ status: 0, stderr: "", stdout: expect.stringContaining(lines.join("\n")) });
  expect(result.stdout).toStartWith("ok\n");
});
