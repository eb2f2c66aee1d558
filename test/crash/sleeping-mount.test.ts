/** An idle mount stops polling its device (src/client/fuse/loop/idle-sleep.ts). Everything that needs its request loop must wake it. */
import { afterAll, expect, test } from "bun:test";
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { until } from "../support/deadline.ts";
import { cleanUp, isMounted, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { mountProcesses, untilDead } from "../support/mount/mount-processes.ts";

afterAll(cleanUp);

/** asm-generic/fcntl.h */
const O_ASYNC = 0o20000;

function isAsleep(pid: number): boolean {
  return readdirSync(`/proc/${pid}/fd`).some((fd) => {
    try {
      const flags = /^flags:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/fdinfo/${fd}`, "utf8"))?.[1] ?? "0";
      return readlinkSync(`/proc/${pid}/fd/${fd}`) === "/dev/fuse" && (Number.parseInt(flags, 8) & O_ASYNC) !== 0;
    } catch {
      // The descriptor was closed meanwhile.
      return false;
    }
  });
}

/** Resolves to the mount's process once that sleeps. */
async function asleep({ path }: TestMount): Promise<number> {
  await until(() => mountProcesses(path).length === 1 && mountProcesses(path).every(isAsleep), "the mount to sleep");
  return mountProcesses(path)[0] as number;
}

test("a sleeping mount serves requests, survives a crash and a live upgrade, and ends at an unmount", async () => {
  const mount = await TestMount.mount(await TestNode.start());
  const append = (word: string): Promise<string> => runOk("sh", ["-c", 'echo "$1" >> "$0/log"; cat "$0/log"', mount.path, word]);
  await asleep(mount);
  expect(await append("woken")).toBe("woken\n");
  process.kill(await asleep(mount), "SIGKILL");
  expect(await append("restarted")).toBe("woken\nrestarted\n");
  const old = await asleep(mount);
  await runOk(KISEKI, ["mount", "--replace", mount.path]);
  await untilDead([old]);
  await asleep(mount);
  expect(await append("upgraded")).toBe("woken\nrestarted\nupgraded\n");
  const last = await asleep(mount);
  await runOk("umount", ["--internal-only", "--no-canonicalize", mount.path]);
  await untilDead([last]);
});

test("SIGTERM ends a sleeping mount", async () => {
  const mount = await TestMount.mount(await TestNode.start());
  const pid = await asleep(mount);
  process.kill(pid, "SIGTERM");
  await untilDead([pid]);
  expect(isMounted(mount.path)).toBe(false);
});
