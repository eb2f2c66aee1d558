/** Rarer orders of kills, restarts and updates than in survival.test.ts. */
import { afterEach, beforeEach, expect, setDefaultTimeout, test } from "bun:test";
import { existsSync, mkdirSync, renameSync } from "node:fs";
import { join } from "node:path";
import { newGrant } from "../grants/renewal-site.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";
import { Writer } from "../upgrade/writer.ts";
import { Application, type Container, heldBy, Machine } from "./survival-site.ts";

setDefaultTimeout(900_000);

const KILLS = 12;
/** The steps of a live upgrade that follow the new process's message to the holder take about this long. */
const HANDOVER_MS = 40;

let node: TestNode;
let other: TestMount;
let machine: Machine;

beforeEach(async () => {
  node = await TestNode.start();
  other = await TestMount.mount(node);
  machine = await Machine.start(node);
});
afterEach(cleanUp);

async function inUse(): Promise<{ staged: string; application: Application }> {
  const staged = await machine.stage("v");
  return { staged, application: await Application.start(machine.outside(staged), "f", other) };
}

/** A mount that no CSI call has created, in a container of its own. */
async function plainMount(credentials: string): Promise<{ path: string; container: Container }> {
  const path = join(machine.kubelet, "plain");
  mkdirSync(path, { recursive: true });
  const options = `allow_other,holder=${machine.holderSocket},cache_dir=${machine.cacheDirectory},credentials=${credentials}`;
  const container = await machine.container([KISEKI, "mount", "-f", path, "--data-addr", node.addr, "-o", options]);
  await container.untilLogged('"mounted"');
  return { path, container };
}

test("[HOLDER-2] a kill of either container or of both, at any moment of a live upgrade, loses nothing", async () => {
  const holder = await machine.holder();
  let plugin = await machine.plugin();
  const { staged, application } = await inUse();
  const writer = new Writer({ path: machine.outside(staged) }, "busy");
  for (let round = 0; round < KILLS; round++) {
    await until(() => heldBy(holder) === 2 && plugin.pids("--again").length === 0, "one process to serve the mount");
    const [process] = plugin.pids("mount-process");
    const next = await machine.startPlugin();
    // The new process gets the device just before the last steps. Polling would be too slow for them.
    const script = `while kill -0 $1 && ! ls -l /proc/$2/fd | grep -q /dev/fuse; do :; done 2> /dev/null`;
    await until(() => next.pids("mount-process").length > 0);
    await run("sh", ["-c", script, "sh", String(process), String(next.pids("mount-process")[0])]);
    await Bun.sleep(Math.random() * HANDOVER_MS);
    const victims = [[plugin], [next], [plugin, next]][round % 3] ?? [];
    await Promise.all(victims.map((victim) => victim.kill()));
    plugin = [plugin, next].find((container) => container.isRunning) ?? (await machine.plugin());
    await application.expectIntact();
    await writer.expectProgress(`kill ${round}`);
    // The memory of a process that died before its turn stays for a minute, or until the next upgrade.
    const last = plugin;
    plugin = await machine.plugin();
    await last.stop();
  }
  await Promise.all([application.finish(), writer.finish()]);
  await machine.unstage("v", staged);
  await writer.expectAllIn(other);
  await until(() => heldBy(holder) === 0);
});

test("[HOLDER-4] the old plugin gets the sockets and mounts back from a new one that dies, also while it is stopping", async () => {
  await machine.holder();
  const old = await machine.plugin();
  const { staged, application } = await inUse();
  const broken = await machine.container([KISEKI, "csi", "node", "--no-such-option"]);
  expect(await broken.ended).toBe(2);
  await (await machine.plugin()).kill();
  await application.expectIntact();
  await until(() => old.pids("mount-process").length > 0);
  const next = await machine.plugin();
  // The old pod's container restarts during the update, and takes everything. Then Kubernetes deletes that pod.
  await old.kill();
  const restarted = await machine.plugin();
  expect(await restarted.stop()).toBe(0);
  await application.expectIntact();
  expect(next.pids("mount-process")).toHaveLength(1);
  await application.finish();
  await machine.unstage("v", staged);
});

test("[HOLDER-4] a plugin that cannot take a mount over is not ready, and tries again", async () => {
  await machine.holder();
  const old = await machine.plugin();
  const { application } = await inUse();
  await node.kill();
  const next = await machine.startPlugin();
  await next.untilLogged("cannot take over a mount yet");
  expect(existsSync(next.readyFile)).toBe(false);
  await node.restart();
  await next.untilLogged("the plugin is ready");
  expect(await old.stop()).toBe(0);
  await application.expectIntact();
  await application.finish();
});

test("[HOLDER-4] without a successor, a stopping plugin leaves its mounts to the holder", async () => {
  await machine.holder();
  const old = await machine.plugin(["--stop-timeout", "1"]);
  const { application } = await inUse();
  expect(await old.stop()).toBe(0);
  await machine.plugin();
  await application.expectIntact();
  await application.finish();
});

test("[HOLDER-4] without a successor or a holder, it flushes, unmounts, and wipes the cache", async () => {
  const old = await machine.plugin(["--stop-timeout", "1"]);
  const { application } = await inUse();
  expect(await old.stop()).toBe(0);
  await application.expectStored();
  expect(await machine.run("cat", "/proc/mounts")).not.toContain("fuse.kiseki");
  expect(old.output()).toContain("the disk cache is wiped");
});

test("[HOLDER-2] a grant expires while the mount is killed, and its renewal comes after the supervisor has given up", async () => {
  await machine.holder();
  const grant = await newGrant(node, "default", "20s");
  const { path, container } = await plainMount(grant);
  const writer = new Locker();
  for (const name of ["plain", "locked"]) expect(await writer.do(`open ${name} ${machine.outside(path)}/${name} O_RDWR`)).toBe("ok");
  expect(await writer.all("flock locked ex", "fsync locked", "write locked lost", "write plain saved")).toEqual(["ok", "ok", "4", "5"]);
  await container.kill();
  await Bun.sleep(22_000);
  const plugin = await machine.plugin();
  await until(() => plugin.output().includes("died repeatedly"), "the supervisor to give up", 300_000);
  renameSync(await newGrant(node), grant);
  // The expiry has ended the session, with its locks.
  expect(await writer.all("fsync plain", "fsync locked")).toEqual(["ok", "EIO"]);
  expect(await runOk("cat", [join(other.path, "plain")])).toBe("saved");
  await writer.end();
});

test("[HOLDER-3] a killed mount that was unmounted meanwhile is flushed and released", async () => {
  const holder = await machine.holder();
  const { path, container } = await plainMount(await newGrant(node));
  const writer = new Locker();
  expect(await writer.all(`open f ${machine.outside(path)}/unflushed O_RDWR`, "write f saved")).toEqual(["ok", "5"]);
  await container.kill();
  await machine.run("umount", "--no-canonicalize", "--force", "--lazy", path);
  await writer.end();
  await machine.plugin();
  await until(() => heldBy(holder) === 0);
  expect(await runOk("cat", [join(other.path, "unflushed")])).toBe("saved");
});

test("[HOLDER-4, POD-7] mounts that hang keep no other from moving to a new plugin", async () => {
  await machine.holder();
  const old = await machine.plugin();
  const paths: string[] = [];
  for (let index = 0; index < 6; index++) paths.push(await machine.stage(`v${index}`));
  const frozen = paths.slice(1).flatMap((path) => old.pids(`mount-process ${path}`));
  expect(frozen).toHaveLength(5);
  for (const pid of frozen) process.kill(pid, "SIGSTOP");
  const next = await machine.startPlugin();
  await next.untilLogged("taken over from another process");
  expect(existsSync(next.readyFile)).toBe(false);
  for (const pid of frozen) process.kill(pid, "SIGCONT");
  await next.untilLogged("the plugin is ready");
  expect(await old.stop()).toBe(0);
});
