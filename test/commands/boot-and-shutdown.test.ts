/** The helper of umount(8), and the options bg and retry. test/systemd/power-off.sh runs both under systemd. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import type { Machine } from "../docs/machine.ts";
import { cleanUp } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import {
  AS_USER,
  admitUser,
  HAS_PROCESS,
  IS_MOUNTED,
  installedMachine,
  MOUNT,
  MOUNT_AS_USER,
  writeUnflushed,
} from "./installed-machine.ts";

let machine: Machine;
const sh = (command: string, status = 0): Promise<string> => machine.run(command, status);
const stored = (name: string): Promise<string> => sh(`kiseki cat kiseki://default/${name}/b`);

beforeAll(async () => {
  machine = await installedMachine();
});
afterAll(cleanUp);

test("doctor reports a missing helper of umount(8)", async () => {
  expect(await sh("kiseki doctor")).toMatch(/^umount\(8\) +ok/m);
  const without = await sh("mv /sbin/umount.fuse.kiseki /run; kiseki doctor; mv /run/umount.fuse.kiseki /sbin");
  expect(without).toMatch(/^umount\(8\) +could be better: .*\n +-> ln -s \S+ \/sbin\/umount.fuse.kiseki/m);
});

test.each([
  ["belongs to a user", "chown nobody '/srv/my bin/kiseki'"],
  ["is in a user's directory", "chown nobody '/srv/my bin'"],
  ["is in a directory that a group can write", "chmod g+w '/srv/my bin'"],
])("doctor advises no link to a binary that %s, and reports such a link", async (_, expose) => {
  const report = await sh(`(mkdir '/srv/my bin' && cp /usr/local/bin/kiseki '/srv/my bin' && ${expose} &&
    unshare -m sh -c "mount -t tmpfs -o mode=755 none /usr/sbin && ln -s '/srv/my bin/kiseki' /sbin/mount.kiseki && '/srv/my bin/kiseki' doctor"
    rm -r '/srv/my bin')`);
  const copy = "install -m 755 '/srv/my bin/kiseki' /usr/local/bin/kiseki";
  expect(report).toContain("/sbin/mount.kiseki leads to /srv/my bin/kiseki, which a user other than root can replace");
  expect(report).toContain(`-> ${copy} && ln -sf /usr/local/bin/kiseki /sbin/mount.kiseki, as root`);
  expect(report).toContain(`-> ${copy} && ln -s /usr/local/bin/kiseki /sbin/umount.fuse.kiseki, as root`);
});

test("[BOOT-1] umount waits for the flush and for the process, also without fstab and with another subtype", async () => {
  await sh(`kiseki mount /mnt/data -o 'subtype=site,fsname=my data' && ${writeUnflushed("plain")}`);
  await sh(`umount /mnt/data 2> /run/notice & repeat grep -q flushing /run/notice && ${IS_MOUNTED}`);
  await sh(`signal_node CONT; wait $! && ! ${IS_MOUNTED} && ! ${HAS_PROCESS}`);
  expect(await stored("plain")).toBe("last\n");
  expect(await sh("cat /run/mount/utab")).toBe("");
});

test("a busy mount, a bind mount and -l behave as without the helper", async () => {
  await sh(`${MOUNT} -o _netdev && mkdir /mnt/$'\\xe9' && mount --bind /mnt/data /mnt/$'\\xe9' && exec 7> /mnt/data/open`);
  expect(await sh("umount -c /mnt/$'\\xe9'")).toBe("");
  expect(await sh("umount /mnt/data", 32)).toEndWith("umount: /mnt/data: target is busy.\n");
  await sh(`umount -l /mnt/data && ! ${IS_MOUNTED} && echo late >&7 && exec 7>&- && repeat eval "! ${HAS_PROCESS}"`);
  expect(await sh("kiseki cat kiseki://default/open")).toBe("late\n");
});

for (const flag of ["-l", "-f"]) {
  longTest(`[BOOT-1] umount ${flag} unmounts in an outage, warns, and discards nothing`, async () => {
    await sh(`${MOUNT} && ${writeUnflushed(`with${flag}`)}`);
    expect(await sh(`umount ${flag} /mnt/data && ! ${IS_MOUNTED}`)).toMatch(/warning: .* keeps trying to flush/);
    await sh(`signal_node CONT; repeat eval "! ${HAS_PROCESS}"`);
    expect(await stored(`with${flag}`)).toBe("last\n");
  });

  longTest(`umount ${flag} unmounts while the mount process hangs`, async () => {
    await sh(`${MOUNT} && pid=$(${HAS_PROCESS}) && kill -STOP $pid && umount -c ${flag} /mnt/data && ! ${IS_MOUNTED}`);
    await sh(`kill -CONT $pid; repeat eval "! ${HAS_PROCESS}"`);
  });
}

longTest("[BOOT-1] in an outage, umount refuses only if it would leave changes behind", async () => {
  await sh(`${MOUNT} && ${writeUnflushed("outage")}`);
  expect(await sh("umount /mnt/data", 32)).toMatch(/no storage node has responded .*; it stays mounted .* umount -l, .*\n$/);
  await sh(`signal_node CONT; ${IS_MOUNTED} && sync /mnt/data && stop_node && umount /mnt/data && start_node`);
  expect(await stored("outage")).toBe("last\n");
});

longTest("[BOOT-4] kiseki umount --wait outlasts an outage in which calls fail", async () => {
  await sh(`${MOUNT} -o soft,timeo=1 && ${writeUnflushed("waited")}`);
  await sh(`kiseki umount --wait /mnt/data & kiseki umount /mnt/data; kill -0 $! && ${IS_MOUNTED}`);
  await sh(`signal_node CONT; wait $! && ! ${HAS_PROCESS}`);
  expect(await stored("waited")).toBe("last\n");
});

longTest("[BOOT-4] kiseki umount --disconnect fails if the last flush fails", async () => {
  await sh(`${MOUNT} -o soft,timeo=1 && exec 7> /mnt/data/late && echo first >&7`);
  await sh(`kiseki umount --disconnect /mnt/data 7>&- 2> /run/error & repeat eval "! ${IS_MOUNTED}" && signal_node STOP && echo last >&7`);
  await sh("wait $!", 1);
  expect(await sh("signal_node CONT; exec 7>&-; cat /run/error")).toContain("the last changes can be lost");
});

longTest("umount clears a dead mount; a live upgrade and kiseki umount leave no stale entry in utab", async () => {
  await sh(`${MOUNT} && kill -KILL $(pgrep -f 'mount-keeper /mnt/data') $(${HAS_PROCESS}) && repeat eval '! stat -f /mnt/data'`);
  expect(await sh(`umount /mnt/data && ! ${IS_MOUNTED}`)).toContain("its process had ended");
  await sh(`${MOUNT} && kiseki mount --replace /mnt/data && kiseki umount /mnt/data`);
  expect(await sh("cat /run/mount/utab")).toBe("");
});

longTest("a user's mount is unmounted by that user, and by root", async () => {
  await admitUser(machine);
  for (const [name, prefix] of Object.entries({ user: AS_USER, root: "" })) {
    await sh(`${MOUNT_AS_USER} &&
      ${AS_USER} sh -c 'mkdir /mnt/data/${name} && echo last > /mnt/data/${name}/b' && signal_node STOP`);
    await sh(`${prefix} umount /mnt/data 2> /run/${name} & repeat grep -q flushing /run/${name}`);
    await sh(`signal_node CONT; wait $! && repeat eval "! ${HAS_PROCESS}"`);
    expect(await stored(name)).toBe("last\n");
  }
});

test("[BOOT-2] bg returns at once, and one process mounts when the credentials and the node's name are available", async () => {
  const mount = "mount -t kiseki late:9100/acme /mnt/data -o 'bg,credentials_command=cat /run/late.json'";
  const [, pid] = /process (\d+) keeps trying/.exec(await sh(mount)) ?? [];
  await sh("cp /etc/kiseki/acme.json /run/late.json");
  expect(await sh(mount)).toMatch(new RegExp(`late:9100.*; process ${pid} is already trying`));
  await sh(`! ${IS_MOUNTED} && echo 127.0.0.10 late >> /etc/hosts && repeat eval "! pgrep -f 'mount-retry /mnt/data'"`);
  await sh(`${IS_MOUNTED} && umount /mnt/data && ! ${IS_MOUNTED}`);
});

test("[BOOT-2] retry waits for a route, and gives up after its time", async () => {
  const mount = "mount -t kiseki 10.0.0.1:9100/acme /mnt/data";
  expect(await sh(`${mount} -o bg,fg,retry=1s`, 32)).toMatch(/is the storage node running.*\n$/);
  await sh(`${mount} -o retry=2 2> /run/retries & repeat grep -q retrying /run/retries`);
  await sh(`ip address add 10.0.0.1 dev lo && wait $! && ${IS_MOUNTED} && umount /mnt/data`);
});

test("[BOOT-2] an error that waiting cannot cure ends the attempts, and bg is refused where a caller needs the mount", async () => {
  expect(await sh("mount -t kiseki node1:9100/acme/nosuch /mnt/data -o bg", 32)).toMatch(/^kiseki: .*no namespace nosuch.*\n$/);
  expect(await sh(`${MOUNT} -o retry=-1`, 1)).toContain("-o retry: expected a number of minutes");
  expect(await sh("kiseki run /mnt/data -o bg -- true", 2)).toContain("would run without its mount");
  expect(await sh("kiseki mount /mnt/data --bg --foreground", 2)).toContain("--bg: not with --foreground");
});
