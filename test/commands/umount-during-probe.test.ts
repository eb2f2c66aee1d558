// @needs strace, kill
/** The probe looks up its hidden directory when a mount starts, and after the kernel has evicted it. No file is open then. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { PROBE_DIRECTORY } from "#client/fuse/size/probe.ts";
import { readProc } from "../runner/leftovers.ts";
import { mountArguments, mountpoint } from "../support/cli.ts";
import { DEADLINE_MS, until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { dropKernelCache } from "../support/mount/kernel-cache.ts";
import { mountProcessEnded, probeProcesses } from "../support/mount/mount-processes.ts";

let node: TestNode;

beforeAll(async () => {
  node = await TestNode.start();
});
afterAll(cleanUp);

test("kiseki mount returns only after the first lookup of a slow probe", async () => {
  const path = mountpoint();
  const trace = join(tempDirectory("trace-"), "trace");
  const delay = ["-P", PROBE_DIRECTORY, "-P", join(path, PROBE_DIRECTORY), "-e", "trace=statx", "-e", "inject=statx:delay_enter=2s"];
  // strace runs as a grandchild, so that the command's exit is seen.
  const strace = ["-D", "-f", "--seccomp-bpf", "-qq", "--successful-only", ...delay, "-o", trace];
  await runOk("sh", ["-c", 'exec strace "$@" >/dev/null 2>&1', "sh", ...strace, KISEKI, "mount", path, ...(await mountArguments(node))]);
  expect(readFileSync(trace, "utf8")).toContain(PROBE_DIRECTORY);
  await runOk("umount", [path]);
  expect(await mountProcessEnded(path, DEADLINE_MS)).toBe(true);
});

test("umount succeeds while the probe waits for its lookup after a remount", async () => {
  const mount = await TestMount.mount(node);
  const signalProbes = (signal) => run("kill", [signal, ...probeProcesses(mount.path).map(String)]);
  await until(() => probeProcesses(mount.path).length === 0, "the end of the first probe");
  // A probe that is still starting gets no call, so this can take several rounds.
  await until(async () => {
    await signalProbes("-STOP");
    await dropKernelCache(mount);
    // The mount learns of the eviction before it replies to this call.
    await runOk("stat", ["-f", mount.path]);
    mount.freeze();
    await signalProbes("-CONT");
    await Bun.sleep(50);
    if (probeProcesses(mount.path).some((pid) => /request_wait_answer|fuse/.test(readProc(pid, "wchan")))) return true;
    mount.resume();
    return false;
  }, "a probe that waits for the mount");
  const { pid } = mount;
  const unmounted = await run("umount", ["--internal-only", "--no-canonicalize", mount.path]);
  process.kill(pid, "SIGCONT");
  expect(unmounted).toMatchObject({ status: 0, stderr: "" });
  expect(await mountProcessEnded(mount.path, DEADLINE_MS)).toBe(true);
});
