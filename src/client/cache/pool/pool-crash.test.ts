// @needs strace
/** kill -9 at every step that changes the disk: strace kills the process on entry to its Nth system call of one kind. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { longTest } from "#test/support/long.ts";
import { CacheDirectory } from "./cache-directory.ts";
import { scrub } from "./scrub.ts";
import { inspect, type Started, start } from "./testing/pool-processes.ts";

let base = "";
let cacheDir = "";
beforeEach(() => {
  base = mkdtempSync(join(tmpdir(), "kiseki-crash-"));
  cacheDir = join(base, "cache");
});
afterEach(() => rmSync(base, { recursive: true, force: true }));

/** Kinds of system calls, with all their names on x86_64 and aarch64. `?` marks a name that this machine may lack. */
const CALLS = {
  mkdir: "?mkdir,mkdirat",
  rename: "?rename,?renameat,renameat2",
  lock: "flock",
  write: "pwrite64",
  sync: "fdatasync",
  unlink: "?unlink,unlinkat",
  rmdir: "?rmdir",
  send: "sendmsg",
  receive: "recvmsg",
  bind: "bind",
} as const;

function killAt(calls: string, nth: number): string[] {
  return ["strace", "-f", "-qq", "-o", "/dev/null", "-e", `trace=${calls}`, "-e", `inject=${calls}:signal=KILL:when=${nth}`];
}

/** Whether the process finished without being killed. */
async function survived(process: Started): Promise<boolean> {
  try {
    await process.end();
    return true;
  } catch {
    return false;
  }
}

async function expectNothingLeft(): Promise<void> {
  const scrubbed = await scrub(CacheDirectory.open(cacheDir));
  expect(scrubbed.filter(({ state }) => state !== "wiped")).toEqual([]);
  const { paths, hasMarker } = inspect(cacheDir);
  expect(hasMarker).toBe(false);
  expect(paths).toEqual(["node.lock"]);
}

/** Runs `victim` repeatedly, killing it at the 1st, 2nd, ... call of each kind until it survives. Returns the number of kills by kind. */
async function killEverywhere(kinds: readonly (keyof typeof CALLS)[], victim: (prefix: string[]) => Promise<boolean>) {
  const died: Record<string, number> = {};
  for (const kind of kinds) {
    // Samples only some of the calls that create or remove the 256 chunk directories.
    for (let nth = 1; ; nth += nth > 6 ? 250 : 1) {
      if (await victim(killAt(CALLS[kind], nth))) break;
      died[kind] = (died[kind] ?? 0) + 1;
      await expectNothingLeft();
    }
  }
  return died;
}

test("[OUTAGE-6] killed while a pool is created, filled and wiped: one scrub leaves nothing", async () => {
  let seenMarker = 0;
  const died = await killEverywhere(["mkdir", "rename", "lock", "write", "sync", "unlink", "rmdir"], async (prefix) => {
    const process = start(["hold", cacheDir], prefix);
    process.resumeServing();
    const alive = await survived(process);
    if (!alive && inspect(cacheDir).hasMarker) seenMarker++;
    return alive;
  });
  expect(Object.keys(died)).toEqual(["mkdir", "rename", "lock", "write", "sync", "unlink", "rmdir"]);
  // The test proves nothing unless there was plaintext to leave behind.
  expect(seenMarker).toBeGreaterThan(5);
});

test("killed while a dead pool is adopted: one scrub leaves nothing", async () => {
  const died = await killEverywhere(["mkdir", "lock", "write"], async (prefix) => {
    const holder = start(["hold", cacheDir]);
    const id = (await holder.line()) ?? "";
    await holder.kill();
    expect(inspect(cacheDir).hasMarker).toBe(true);
    const adopter = start(["adopt", cacheDir, id], prefix);
    adopter.resumeServing();
    return survived(adopter);
  });
  expect(Object.keys(died)).toEqual(["mkdir", "lock", "write"]);
});

test("killed while a pool is handed over, either side: one scrub leaves nothing", async () => {
  const died = await killEverywhere(["bind", "send", "receive"], async (prefix) => {
    let allSurvived = true;
    for (const victim of ["daemon", "adopter"]) {
      const daemon = start(["stage", cacheDir], victim === "daemon" ? prefix : []);
      const id = await daemon.line();
      if (id === null) {
        allSurvived = false;
        continue;
      }
      const adopter = start(["adopt", cacheDir, id], victim === "adopter" ? prefix : []);
      adopter.resumeServing();
      if (!(await survived(adopter))) {
        allSurvived = false;
        // The adopter may have died before it asked for the pool.
        await daemon.kill();
      } else if (!(await survived(daemon))) {
        // The pool is adopted even if the daemon dies during the handover.
        allSurvived = false;
      }
    }
    return allSurvived;
  });
  expect(Object.keys(died)).toEqual(["bind", "send", "receive"]);
});

longTest("[OUTAGE-6] killed while wiping a dead pool: the next scrub resumes", async () => {
  let seenMarker = 0;
  const died = await killEverywhere(["lock", "write", "sync", "unlink", "rmdir"], async (prefix) => {
    const holder = start(["hold", cacheDir]);
    await holder.line();
    await holder.kill();
    const alive = await survived(start(["scrub", cacheDir], prefix));
    if (!alive && inspect(cacheDir).hasMarker) seenMarker++;
    return alive;
  });
  expect(Object.keys(died)).toEqual(["lock", "write", "sync", "unlink", "rmdir"]);
  expect(seenMarker).toBeGreaterThan(5);
});
