/**
 * Faults of the storage node while processes write: a disk that fills up, restarts during a flush, and a frozen process. Writers get an
 * error or wait, no acknowledged data is lost, unmounting works, and nothing hangs forever.
 */
import { afterAll, beforeEach, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { Chance, howToRepeat, SEED } from "../random/settings.ts";
import { expectIntact, Writers } from "../random/writers.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, isMounted, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { smallDisk } from "../support/node/disk.ts";

const DISK = "128M";
/** Disk space that another application uses temporarily. */
const BALLAST_MIB = 56;
const WRITERS = 3;
const FILL_S = 60;
/** More than a writer can finish before the test interrupts it. */
const ENDLESS_MIB = 4_096;
const GO_ON_S = 0.3;
const LITTLE_MEMORY = { args: ["--cache-l1-max", "32M"] };
/** For an unmount while the node does not respond: the client abandons its pending writes. */
const UMOUNT_TIMEOUT_MS = 60_000;

let writers: Writers;
const chance = new Chance(SEED);
const nobodyFails = Array.from({ length: WRITERS }, () => null);

beforeEach(async () => {
  writers = await Writers.start(WRITERS);
});
afterAll(cleanUp);
console.log(howToRepeat("node-faults"));

/** Expects that writers of large files are unaffected while `trouble` strikes their node. */
async function expectUnnoticed(trouble: (node: TestNode) => Promise<void>): Promise<void> {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, LITTLE_MEMORY);
  const writing = writers.writeLarge(mount);
  await trouble(node);
  expect(await writing).toEqual(nobodyFails);
  await mount.unmount();
  const again = await TestMount.mount(node);
  await writers.expectLarge(again);
  await again.unmount();
  await expectIntact(node);
}

test("[WRITE-5] a full disk: writers fail with ENOSPC, acknowledged data survives, and writes resume when space is freed", async () => {
  const disk = await smallDisk(DISK);
  await runOk("dd", ["if=/dev/zero", `of=${disk}/ballast`, "bs=1M", `count=${BALLAST_MIB}`, "status=none"]);
  const node = await TestNode.start({ dataDir: join(disk, "data") });
  let mount = await TestMount.mount(node);
  for (const failure of await writers.work(mount, FILL_S)) expect(failure).toContain("No space left");
  expect(mount.isRunning).toBe(true);
  await writers.expectNobodyStuck(mount.pid, node.pid);
  // The unmount discards the data that did not fit.
  await runOk("umount", [mount.path], { timeoutMs: UMOUNT_TIMEOUT_MS });
  expect(isMounted(mount.path)).toBe(false);
  mount = await TestMount.mount(node);
  await writers.expectWork(mount);
  rmSync(join(disk, "ballast"));
  // The space is free once the deletion is committed, and the node has checked again.
  await runOk("sync", ["-f", disk]);
  const probe = "trap 'rm -f probe' EXIT; dd if=/dev/urandom of=probe bs=1M count=1 conv=fsync";
  await until(async () => (await run("sh", ["-c", probe], { cwd: mount.path })).status === 0, "free space");
  expect(await writers.work(mount, GO_ON_S, 1_000_000)).toEqual(nobodyFails);
  await writers.expectWork(mount);
  await mount.unmount();
  await expectIntact(node);
});

longTest("writers do not notice a node restart during a flush", async () => {
  await expectUnnoticed(async (node) => {
    for (const signal of ["SIGTERM", "SIGKILL", "SIGKILL"] as const) {
      await Bun.sleep(100 + chance.below(300));
      await node.restart(signal);
    }
  });
});

longTest("writers wait for a frozen node, and continue when it resumes", async () => {
  await expectUnnoticed(async (node) => {
    for (let i = 0; i < 2; i++) {
      await Bun.sleep(100 + chance.below(200));
      node.freeze();
      // Longer than a lease.
      await Bun.sleep(6_000);
      node.resume();
    }
  });
});

test("a node that stays frozen: a forced unmount works and ends the writers, and nothing hangs", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, LITTLE_MEMORY);
  expect(await writers.work(mount, GO_ON_S)).toEqual(nobodyFails);
  const writing = writers.writeLarge(mount, ENDLESS_MIB);
  const begun = () => runOk("find", [mount.path, "-maxdepth", "1", "-name", "large-*", "-size", "+0", "-printf", "."]);
  await until(async () => (await begun()).length === WRITERS, "every writer to have begun");
  node.freeze();
  await Bun.sleep(2_000);
  // Files are open, so the mount can only be aborted and detached.
  await run("umount", ["-f", mount.path], { timeoutMs: UMOUNT_TIMEOUT_MS });
  if (isMounted(mount.path)) await runOk("umount", ["-l", mount.path], { timeoutMs: UMOUNT_TIMEOUT_MS });
  expect(isMounted(mount.path)).toBe(false);
  await until(() => Bun.peek.status(writing) !== "pending", "the writers to fail", UMOUNT_TIMEOUT_MS);
  const outcomes = await writing;
  for (const outcome of outcomes) expect(outcome).toMatch(/^(write|fsync|close|open) (EIO|ENOTCONN|ECONNABORTED)$/);
  await writers.expectNobodyStuck();
  node.resume();
  await mount.kill();
  const again = await TestMount.mount(node);
  await writers.expectWork(again);
  await again.unmount();
  await expectIntact(node);
});
