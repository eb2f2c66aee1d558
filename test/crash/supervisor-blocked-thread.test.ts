/**
 * A killed mount process does not exit while one of its threads is inside an invalidation that waits for a locked page. The page stays locked
 * until its READ gets a reply, and only the next mount process can send that. So the supervisor must not wait for the exit (CRASH-1).
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { findRuntimeEntry } from "#common/process/lifecycle/runtime-file.ts";
import { startTicksOf } from "#common/process/system/start-ticks.ts";
import { jobArguments, kiseki, mountpoint, ownCacheArguments } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, onCleanUp, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

/** The value of /proc/PID/wchan, by kernel version. */
const WAITS_FOR_PAGE = "folio_wait|folio_lock|wait_on_page|lock_page";

/**
 * After a line of input: reads the file's last page, and writes at offset 0 while that read waits. Then prints both written bytes.
 * The writer was opened to append, so it bypasses the page cache, and the mount invalidates all pages from its offset on. An append would
 * not get that far, because newer kernels wait for a write's own page before they send it.
 */
const READ_AND_WRITE = `
import fcntl, os, re, sys, threading, time
path = sys.argv[1]
reader, writer = os.open(path, os.O_RDONLY), os.open(path, os.O_WRONLY | os.O_APPEND)
size = os.fstat(reader).st_size + os.write(writer, b"1")
fcntl.fcntl(writer, fcntl.F_SETFL, 0)
def read():
    try: os.pread(reader, 1, size - 1)
    except OSError: pass  # before Linux 6.9 a call in flight fails
thread = threading.Thread(target=read)
print("open", flush=True)
input()
thread.start()
while not re.search("${WAITS_FOR_PAGE}", open(f"/proc/self/task/{thread.native_id}/wchan").read()): time.sleep(0.01)
print("reading", flush=True)
try: os.pwrite(writer, b"2", 0)
except OSError: pass
thread.join()
print((os.pread(reader, 1, size - 1) + os.pread(reader, 1, 0)).decode(), flush=True)
`;

function hasBlockedThread(pid: number): boolean {
  return readdirSync(`/proc/${pid}/task`).some((id) => {
    try {
      return readFileSync(`/proc/${pid}/task/${id}/wchan`, "utf8").match(WAITS_FOR_PAGE);
    } catch {
      // A helper thread of the runtime has ended.
      return false;
    }
  });
}

function hasThreads(pid: number): boolean {
  try {
    return readdirSync(`/proc/${pid}/task`).length > 1;
  } catch {
    return false;
  }
}

function killChildren(pid: number): void {
  try {
    for (const thread of readdirSync(`/proc/${pid}/task`))
      for (const child of readFileSync(`/proc/${pid}/task/${thread}/children`, "utf8").match(/\d+/g) ?? [])
        process.kill(Number(child), "SIGKILL");
  } catch {
    // A process or a thread has ended since it was listed.
  }
}

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
});

async function mount(): Promise<string> {
  const path = mountpoint();
  // After a failure only an abort of the connection ends the blocked threads.
  const abort = () => void Bun.spawnSync(["umount", "--internal-only", "--force", "--lazy", path], { stderr: "ignore" });
  onCleanUp({ end: abort, endNow: abort });
  const options = ["--cache-mode", "bypass", "--log-file", join(tempDirectory("log-"), "mount.log"), ...ownCacheArguments()];
  expect(await kiseki(["mount", path, ...(await jobArguments(node)), ...options])).toMatchObject({ status: 0 });
  return path;
}

/** Returns when a thread of the mount process is blocked. The node is frozen then. */
async function blockInvalidation(path: string, name: string): Promise<{ application: Dialog; pid: number }> {
  await runOk("dd", ["if=/dev/urandom", `of=${join(path, name)}`, "bs=1000000", "count=1", "oflag=direct", "status=none"]);
  const application = new Dialog("python3", ["-c", READ_AND_WRITE, join(path, name)]);
  expect(await application.line()).toBe("open");
  const pid = findRuntimeEntry(path)?.pid ?? Number.NaN;
  node.freeze();
  await until(() => node.isFrozen());
  application.say("");
  expect(await application.line()).toBe("reading");
  await until(() => hasBlockedThread(pid), "an invalidation that waits for the page");
  return { application, pid };
}

test("a mount process that is killed inside an invalidation is replaced, the first one and later ones", async () => {
  const path = await mount();
  for (const name of ["first", "second"]) {
    const { application, pid } = await blockInvalidation(path, name);
    process.kill(pid, "SIGKILL");
    node.resume();
    await until(() => (findRuntimeEntry(path)?.pid ?? pid) !== pid, "the next mount process");
    expect(await application.line()).toBe("12");
    expect(await application.end()).toBe("");
  }
  expect(await kiseki(["umount", path])).toMatchObject({ status: 0 });
});

test("umount --force during an invalidation leaves no application blocked", async () => {
  const path = await mount();
  const { application } = await blockInvalidation(path, "forced");
  expect(await kiseki(["umount", "--force", path])).toMatchObject({ status: 0 });
  node.resume();
  expect(await application.end()).toContain("Transport endpoint is not connected");
});

test("umount --force ends a mount whose process and supervisor were killed during an invalidation", async () => {
  const path = await mount();
  const { application, pid } = await blockInvalidation(path, "orphaned");
  process.kill(findRuntimeEntry(path).keeper.pid, "SIGKILL");
  process.kill(pid, "SIGKILL");
  node.resume();
  await until(() => findRuntimeEntry(path) === null, "the process to die");
  expect(await kiseki(["umount", "--force", path])).toMatchObject({ status: 0 });
  await until(() => !hasThreads(pid), "the blocked thread to exit");
  expect(await application.end()).toContain("Transport endpoint is not connected");
});

test("a supervisor that gives up leaves no application blocked", async () => {
  const path = await mount();
  const { application, pid } = await blockInvalidation(path, "abandoned");
  const supervisor = findRuntimeEntry(path).keeper.pid;
  process.kill(pid, "SIGKILL");
  for (; startTicksOf(supervisor) !== null; await Bun.sleep(100)) killChildren(supervisor);
  node.resume();
  await until(() => !hasThreads(pid), "the blocked thread to exit");
  expect(await application.end()).toMatch(/Transport endpoint is not connected|Input\/output error|connection abort/);
  expect((await run("stat", ["-f", path])).stderr).toContain("Transport endpoint is not connected");
  expect(await kiseki(["umount", "--force", path])).toMatchObject({ status: 0 });
});
