/** Host configurations that need a kernel of their own: automounters, a changed sysctl, cgroup v2, and an old /proc. The scripts are in hosts/. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { copyFileSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { cleanUp, KISEKI, tempDirectory } from "../support/harness.ts";
import { boot } from "./boot.ts";
import { buildGuest, type KernelName } from "./guest.ts";

const GUEST_TIMEOUT_MS = 30 * 60_000;
setDefaultTimeout(GUEST_TIMEOUT_MS + 10 * 60_000);
afterAll(cleanUp);

/** The lines that the script reports. */
async function inGuest(kernel: KernelName, script: string): Promise<string[]> {
  const [exchange, files] = [tempDirectory("exchange-"), tempDirectory("files-")];
  copyFileSync(KISEKI, join(files, "kiseki"));
  writeFileSync(join(exchange, "run.sh"), `bash test/vm/hosts/${script}`);
  const onOutput = (text: string) => process.stdout.write(text);
  const guest = await buildGuest(kernel, ["autofs4"]);
  const { status } = await boot(guest, { exchange, files, timeoutMs: GUEST_TIMEOUT_MS, instructionClock: true, onOutput });
  expect(status).toBe(0);
  return readFileSync(join(exchange, "report"), "utf8").trimEnd().split("\n");
}

const ON_DEMAND = ["mounted on access: fuse.kiseki", "the expiry waits for the flush", "stays unmounted", "after a new access: first last"];

test("the autofs map of MOUNT.md mounts on access, and idle expiry flushes", async () => {
  expect(await inGuest("6.1", "autofs.sh")).toEqual(ON_DEMAND);
});

test("the fstab line of MOUNT.md with x-systemd.automount mounts on access, and idle expiry flushes", async () => {
  expect(await inGuest("6.1", "systemd-automount.sh")).toEqual(ON_DEMAND);
});

test("[PASS-4] with fs.leases-enable=0, a wipe spares a mapped staged file until it is unmapped", async () => {
  expect(await inGuest("6.12", "no-leases.sh")).toEqual(["copies while mapped: 1", "mapping is intact: True", "pools afterwards: 0"]);
});

test("before Linux 5.14, an ordinary user's idle mount waits for its event loop instead of polling it", async () => {
  expect(await inGuest("5.10", "idle-user.sh")).toEqual(["descriptors: 2"]);
});

test("[JOB-6] a job of 256 MiB writes more than that, and the OOM killer takes none of its processes", async () => {
  expect(await inGuest("6.1", "job-memory.sh")).toEqual([
    "stored: 260 MiB",
    "L1 after a live upgrade from outside: 36 MiB",
    "memory limit of 256M",
    "oom_kill 0",
  ]);
});
