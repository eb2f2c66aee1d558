/** A service manager follows a mount through live upgrades by its pid file, as systemd does for Type=forking. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { jobArguments, mountpoint } from "../support/cli.ts";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";

const MANAGER_TIMEOUT_MS = 120_000;

afterAll(cleanUp);

/**
 * Mounts, warms a dataset, and upgrades. systemd rereads the pid file only when it reaps its main process,
 * and stops the unit unless the file names a live one.
 */
const MANAGER = `
import ctypes, os, subprocess, sys
PR_SET_CHILD_SUBREAPER = 36
ctypes.CDLL(None).prctl(PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
old, new, path, pid_file, *options = sys.argv[1:]
subprocess.run([old, "mount", path, "--pid-file", pid_file, *options], check=True)
main = int(open(pid_file).read())
server = int(open(f"/proc/{main}/stat").read().rsplit(")")[-1].split()[1])
os.mkdir(f"{path}/set-{main}")
with open(f"{path}/set-{main}/file", "w") as file: file.write("staged")
subprocess.run([old, "warmup", f"{path}/set-{main}"], check=True, stdout=subprocess.DEVNULL)
upgrade = subprocess.Popen([new, "mount", "--replace", path], stdout=subprocess.DEVNULL)
os.waitpid(server, 0); os.waitpid(main, 0)
print("the pid file names a live process:", os.path.exists("/proc/" + open(pid_file).read().strip()))
print("upgrade:", upgrade.wait())
`;

test.each(["this release", "the last release"])("the manager reaps the supervisor of %s, and finds the next process", async (release) => {
  const old = release === "this release" ? KISEKI : await releaseBinary();
  await using node = await TestNode.start();
  const [path, directory] = [mountpoint(), tempDirectory("service-")];
  const access = await jobArguments(node);
  const options = [...access, "--cache-dir", join(directory, "cache"), "--log-file", join(directory, "log")];
  const args = ["-c", MANAGER, old, KISEKI, path, join(directory, "pid"), ...options];
  expect(await runOk("python3", args, { timeoutMs: MANAGER_TIMEOUT_MS })).toBe("the pid file names a live process: True\nupgrade: 0\n");
  await runOk(KISEKI, ["umount", path]);
});
