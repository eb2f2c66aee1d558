// @needs strace
/** kiseki flush, and the flush of every unmount, whatever programs the host has and however kiseki is installed. */
import { afterAll, beforeAll, describe, expect, test } from "bun:test";
import type { Machine } from "../docs/machine.ts";
import { cleanUp } from "../support/harness.ts";
import { linkPrograms, VARIANTS } from "./host-programs.ts";
import { AS_USER, admitUser, IS_MOUNTED, installedMachine, KILL_MOUNT, MOUNT, MOUNT_AS_USER, writeUnflushed } from "./installed-machine.ts";

const CHILD = "pgrep -f '^kiseki mount-flush'";

let machine: Machine;
const sh = (command: string, status = 0): Promise<string> => machine.run(command, status);
const stored = (name: string): Promise<string> => sh(`kiseki cat kiseki://default/${name}/b`);

/** Starts a command that must wait for the frozen node. Its pid is in $job. */
const untilFlushing = (command: string): Promise<string> =>
  sh(`: > /run/notice; ${command} 2> /run/notice & job=$!; repeat grep -q . /run/notice && grep flushing /run/notice && ${IS_MOUNTED}`);
const FINISH = "signal_node CONT; wait $job";

beforeAll(async () => {
  machine = await installedMachine();
  await admitUser(machine);
});
afterAll(cleanUp);

describe.each(VARIANTS)("with the programs of %s", (variant) => {
  const path = `PATH=/run/${variant}:$PATH`;
  beforeAll(() => sh(linkPrograms(variant, `/run/${variant}`)));

  test("[BUFFER-2] kiseki umount waits for the node", async () => {
    await sh(`${path} kiseki mount /mnt/data && ${writeUnflushed(variant)}`);
    await untilFlushing(`${path} kiseki umount /mnt/data`);
    await sh(`${FINISH} && ! ${IS_MOUNTED}`);
    expect(await stored(variant)).toBe("last\n");
  });

  test.each(["kiseki flush", "sync -d"])("[BUFFER-2] %s stores an open file before the mount is killed", async (command) => {
    const name = `${variant}-${command.replace(" ", "")}`;
    // A shell would close a copy of the descriptor, which sends the data.
    const writer = `import signal; f = open("/mnt/data/${name}/b", "wb", 0); f.write(b"last\\n"); print(flush=True); signal.pause()`;
    await sh(`${MOUNT} && mkdir /mnt/data/${name} && read < <(exec python3 -c '${writer}') &&
      ${path} ${command} /mnt/data && kiseki umount --force /mnt/data && kill $!`);
    expect(await stored(name)).toBe("last\n");
  });

  test("kiseki run forwards a signal, and the helper of umount(8) unmounts", async () => {
    const job = `trap "echo signalled; exit" USR1; kill -USR1 $PPID; while sleep 0.1; do :; done`;
    expect(await sh(`${path} kiseki run /mnt/data -- sh -c '${job}'`)).toStartWith("signalled\n");
    await sh(`${MOUNT} && ${path} umount.fuse.kiseki /mnt/data && ! ${IS_MOUNTED}`);
  });
});

test("BusyBox can be /bin/sh, umount and stty", async () => {
  await sh(`mkdir /run/box && ln -s /bin/busybox /run/box/umount && ln -s /bin/busybox /run/box/stty && ${MOUNT}`);
  await sh(`mount --bind /bin/busybox /bin/sh && PATH=/run/box:$PATH umount.fuse.kiseki /mnt/data && umount -l /bin/sh && ! ${IS_MOUNTED}`);
  await sh("kiseki tenant create vault --ca /srv/kiseki/pki --out /run/vault.json --passphrase-command 'echo hidden words'");
  const run = "PATH=/run/box:$PATH kiseki run /mnt/data --tenant vault --credentials /run/vault.json -- true";
  expect(await sh(`on_terminal 'before=$(stty -g) && ${run} && test $before = $(stty -g)' 'hidden words'`)).not.toContain("hidden");
});

test("root flushes a user's mount with a private copy of the helper, which is then deleted, and through signals", async () => {
  await sh(`${MOUNT_AS_USER} && ${AS_USER} sh -c 'mkdir /mnt/data/user && echo last > /mnt/data/user/b' && signal_node STOP`);
  await sh("mkdir -m 700 private && install -m 700 /usr/local/bin/kiseki private/umount.fuse.kiseki");
  await untilFlushing("private/umount.fuse.kiseki /mnt/data");
  await sh("rm -r private");
  for (const signal of ["TERM", "USR1", "HUP"])
    await sh(`child=$(repeat ${CHILD} -u nobody) && kill -${signal} $child && repeat eval "! kill -0 $child"`);
  await sh(`${FINISH} && ! ${IS_MOUNTED}`);
  expect(await stored("user")).toBe("last\n");
});

test("a killed child fails the flush, and a killed command leaves no child", async () => {
  await sh(`${MOUNT} && ${writeUnflushed("killed")}`);
  expect(await sh(`kiseki flush /mnt/data & kill -KILL $(repeat ${CHILD}); wait $!`, 1)).toContain("ended with SIGKILL");
  await sh(`kiseki flush /mnt/data & repeat ${CHILD} && kill -KILL $! && repeat eval "! ${CHILD}"`);
  await sh("signal_node CONT; kiseki umount /mnt/data");
});

test("kiseki flush takes any path in a mount, and names the cause of a failure", async () => {
  expect(await sh("kiseki flush /mnt/data", 1)).toBe("kiseki: /mnt/data: not in a kiseki mount; see: findmnt -t fuse.kiseki\n");
  await sh(`${MOUNT} && (cd /mnt/data && touch file && kiseki flush file)`);
  expect(await sh("kiseki flush /mnt/data/missing", 1)).toBe("kiseki: /mnt/data/missing: no such file or directory\n");
  expect(await sh(`${AS_USER} kiseki flush /mnt/data`, 1)).toContain("(error opening '/mnt/data': Permission denied); run the command as");
  await sh(KILL_MOUNT);
  expect(await sh("kiseki flush /mnt/data", 1)).toContain("its process had ended; unflushed data is lost");
  await sh("kiseki umount /mnt/data");
});

test("umount flushes the last copy of a mount, whose path is not UTF-8", async () => {
  await sh(`${MOUNT} && odd=/mnt/$'\\xe9' && mkdir $odd && mount --bind /mnt/data $odd && umount -i /mnt/data`);
  await sh("mkdir $odd/odd && echo last > $odd/odd/b && signal_node STOP");
  await sh(`umount -c $odd & job=$!; repeat ${CHILD} && ${FINISH} && ! grep -a fuse.kiseki /proc/mounts`);
  expect(await stored("odd")).toBe("last\n");
});

test("the children of umount's helper stay in its process group, as an automounter requires", async () => {
  // The copy has no runtime file, so the helper also starts a child that asks the mount for its process.
  await sh(`${MOUNT} && mkdir /mnt/copy && mount --bind /mnt/data /mnt/copy && umount -i /mnt/data`);
  const calls = await sh("strace -f --seccomp-bpf -o /run/calls -e trace=execve,setsid,setpgid umount -c /mnt/copy && cat /run/calls");
  expect(calls).toContain('"mount-report"');
  expect(calls).toContain('"mount-flush"');
  expect(calls).not.toMatch(/setsid\(|setpgid\(/);
});

test.each(["dash", "bash", "busybox sh"])("under %s, the package's removal unmounts a path with a space", async (shell) => {
  await sh("mkdir -p '/mnt/a 1' && kiseki mount '/mnt/a 1' && kiseki mount /mnt/data -o subtype=site");
  expect(await sh(`${shell} $REPO/contrib/package/prerm remove 2> /dev/null`)).toBe(
    "/mnt/a 1: flushed and unmounted\n/mnt/data: flushed and unmounted\n",
  );
});
