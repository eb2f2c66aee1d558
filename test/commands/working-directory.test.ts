/** Commands whose caller is in a deleted directory, or in a mount that is frozen, dead or detached. */
import { afterAll, afterEach, beforeAll, describe, expect, test } from "bun:test";
import type { Machine } from "../docs/machine.ts";
import { cleanUp } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { AS_USER, admitUser, HAS_PROCESS, IS_MOUNTED, installedMachine, KILL_MOUNT, MOUNT, MOUNT_AS_USER } from "./installed-machine.ts";

const ENTER_DELETED = "mkdir /run/gone && cd /run/gone && rmdir /run/gone";
/** It sets both PWD and OLDPWD to directories in the mount. */
const ENTER_MOUNT = "cd /mnt/data && mkdir -p job && cd job && export PWD OLDPWD";
const FREEZE = `kill -STOP $(${HAS_PROCESS})`;

let machine: Machine;
const sh = (command: string, status = 0): Promise<string> => machine.run(command, status);

beforeAll(async () => {
  machine = await installedMachine();
  await admitUser(machine);
  // With allow_other, the machine's shell can enter a user's mount. As /bin/sh, bash accesses OLDPWD too.
  await sh("echo user_allow_other >> /etc/fuse.conf && mount --bind /bin/bash /bin/sh");
  // bash itself accesses the working directory when it searches PATH.
  await sh("hash kiseki umount setpriv grep pgrep");
});
afterEach(() => sh(`kill -CONT $(${HAS_PROCESS}); cd /; cd; ! ${IS_MOUNTED} && repeat eval "! ${HAS_PROCESS}"`));
afterAll(cleanUp);

describe.each([
  ["root", "", `${MOUNT} -o meta_ttl_ms=0`],
  ["a user", AS_USER, `${MOUNT_AS_USER} -o allow_other,meta_ttl_ms=0`],
])("as %s", (_, as, mount) => {
  test("a mount is created, examined, upgraded and unmounted from a deleted directory", async () => {
    await sh(`${ENTER_DELETED} && ${mount}`);
    for (const command of ["status", "flush", "ls", "mount --replace", "umount"]) await sh(`${as} kiseki ${command} /mnt/data`);
    for (const command of ["umount", "umount -l", "kiseki umount --lazy", "kiseki umount --force"])
      await sh(`${mount} && ${as} ${command} /mnt/data && ! ${IS_MOUNTED} && repeat eval "! ${HAS_PROCESS}"`);
  });

  test("kiseki umount --force works inside a frozen mount, and a new mount from the detached directory", async () => {
    await sh(`${mount} && ${ENTER_MOUNT} && ${FREEZE} && ${as} kiseki umount --force .. && ! ${IS_MOUNTED}`);
    await sh(`${mount} && ${as} umount /mnt/data`);
  });

  test.each(["umount -l", "kiseki umount --lazy"])("%s works inside a dead mount", async (command) => {
    await sh(`${mount} && ${ENTER_MOUNT} && ${KILL_MOUNT}`);
    expect(await sh(`${as} kiseki status /mnt/data`, 1)).toContain("ended");
    expect(await sh(`${as} ${command} /mnt/data`)).toContain("its process had ended");
  });
});

test("umount -l works inside a frozen mount", async () => {
  await sh(`${MOUNT} -o meta_ttl_ms=0 && ${ENTER_MOUNT} && ${FREEZE}`);
  expect(await sh("umount -l -c /mnt/data")).toContain("the flush has not ended within 15 s");
});

longTest("kiseki status reports a frozen mount from inside", async () => {
  await sh(`${MOUNT} -o meta_ttl_ms=0 && ${ENTER_MOUNT} && ${FREEZE}`);
  expect(await sh("kiseki status /mnt/data", 1)).toContain("respon");
  await sh("kiseki umount --force /mnt/data");
});

test("a mount's processes forget their caller's directories, and the command of kiseki run keeps them", async () => {
  await sh("cd /srv && cd /run && export PWD OLDPWD");
  expect(await sh("kiseki run /mnt/data -- printenv PWD OLDPWD")).toStartWith("/run\n/srv\n");
  await sh(`${MOUNT} && ! grep -zE '^(OLD)?PWD=' /proc/$(${HAS_PROCESS})/environ && umount /mnt/data`);
});

test("in a deleted directory, a relative path is refused, and never leads to the binary's directory", async () => {
  await sh(`mkdir /run/source && touch /run/source/file && ${ENTER_DELETED}`);
  for (const [command, subject] of [
    ["sync --delete /run/source .", "."],
    ["sync --delete . /run/source", "."],
    ["tenant create other --ca /srv/kiseki/pki --out other.json", "other.json"],
    ["mount /mnt/data -o log_file=log", "log"],
    ["umount ../data", "../data"],
    ["run /mnt/data -- true", "cannot run true"],
  ])
    expect(await sh(`kiseki ${command}`, 1)).toBe(
      `kiseki: ${subject}: the working directory was deleted or unmounted; change to another one\n`,
    );
  // The default name of this archive is relative.
  await sh(`${MOUNT} && ! kiseki debug /mnt/data && umount /mnt/data`);
  expect(await sh("ls -A /usr/local/bin")).toBe("kiseki\n");
});
