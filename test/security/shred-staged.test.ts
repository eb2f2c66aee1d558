/**
 * Staged datasets after their tenant is shredded, or after too long without a node: in mounts, in daemons, and in the pools of dead
 * processes.
 */

import { afterAll, beforeAll, beforeEach, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { startTicksOf } from "#common/process/system/start-ticks.ts";
import { kiseki, mountpoint } from "../support/cli.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, declareFault, KISEKI, onCleanUp, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { poolsIn } from "../support/mount/staging.ts";

afterAll(cleanUp);
// To a mount, the shredding of its tenant is a fault.
beforeEach(declareFault);

const MARKER = "the-plaintext-that-nobody-may-find";

let node: TestNode;
beforeAll(async () => {
  node = await TestNode.start();
  await runOk(KISEKI, ["policy", "set", "key_health_interval_ms=500", "--data-dir", node.dataDir]);
});

/** A tenant with a dataset: a large file and small ones. */
async function makeTenant(tenant: string): Promise<void> {
  await using mount = await TestMount.mount(node, { tenant });
  await runOk("sh", [
    "-ec",
    `mkdir ${mount.path}/data; cd ${mount.path}/data; yes ${MARKER} | head -c 5000000 > large; for i in 1 2 3; do echo ${MARKER} > small-$i; done`,
  ]);
  await mount.unmount();
}

async function shred(tenant: string): Promise<void> {
  const args = ["tenant", "shred", tenant, "--ca", join(node.dataDir, "pki"), "--data-addr", node.addr, "--yes"];
  expect(await kiseki(args)).toMatchObject({ status: 0 });
}

function pidOf(pool: string): number {
  return (JSON.parse(readFileSync(join(pool, "pool.lock"), "utf8")) as { pid: number }).pid;
}

interface Daemon {
  id: string;
  pid: number;
  cacheDir: string;
}

/** A daemon that has staged the tenant's dataset. */
async function daemon(tenant: string, options: string[] = []): Promise<Daemon> {
  const directory = tempDirectory("cache-");
  const cacheDir = join(directory, "cache");
  const where = ["--data-addr", node.addr, "--tenant", tenant, "--credentials", await node.credentials(tenant), "--cache-dir", cacheDir];
  const args = ["stage", "--dataset", "/data", "--daemon", "--log-file", join(directory, "stage.log"), ...where];
  const { status, stdout, stderr } = await kiseki([...args, ...options]);
  expect({ status, stderr }).toMatchObject({ status: 0 });
  const [pool = ""] = poolsIn(cacheDir, tenant);
  const pid = pidOf(pool);
  const startTicks = startTicksOf(pid);
  const end = () => {
    // Most daemons end early, and their pid may go to a process of another test file.
    if (startTicks !== null && startTicksOf(pid) === startTicks) process.kill(pid, "SIGKILL");
  };
  onCleanUp({ end, endNow: end });
  return { id: stdout.trim(), pid, cacheDir };
}

/** Files of a cache_dir that hold plaintext or keys. */
function secretsIn(directory: string): string[] {
  return readdirSync(directory, { recursive: true, encoding: "utf8" }).filter((name) => {
    try {
      const path = join(directory, name);
      return statSync(path).isFile() && (name.endsWith("keys.json") || name.endsWith("pool.key") || readFileSync(path).includes(MARKER));
    } catch (error) {
      if (["ENOENT", "ENXIO"].includes((error as NodeJS.ErrnoException).code ?? "")) return false;
      throw error;
    }
  });
}

test("[OUTAGE-3] the staging daemon of a shredded tenant wipes its pool and exits", async () => {
  await makeTenant("a");
  const { pid, cacheDir } = await daemon("a");
  expect(secretsIn(cacheDir)).not.toEqual([]);
  await shred("a");
  await until(() => !existsSync(`/proc/${pid}`), "the end of the daemon");
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});

test("[OUTAGE-4] the pool of a dead daemon is not adopted: exit status 4, and the pool is deleted", async () => {
  await makeTenant("b");
  const { id, pid, cacheDir } = await daemon("b");
  process.kill(pid, "SIGKILL");
  await until(() => !existsSync(`/proc/${pid}`), "the end of the daemon");
  await shred("b");
  expect(secretsIn(cacheDir)).not.toEqual([]);
  const where = ["--data-addr", node.addr, "--tenant", "b", "--credentials", await node.credentials("b"), "--cache-dir", cacheDir];
  const mount = await kiseki(["mount", mountpoint(), ...where, "-o", `pool_id=${id}`]);
  expect(mount).toMatchObject({ status: 4, stderr: "kiseki: tenant b was shredded: its keys are destroyed\n" });
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});

test("[OUTAGE-4] a mount that adopts a plaintext pool during an outage learns of the shred when a node responds, and wipes everything", async () => {
  await makeTenant("c");
  const { id, pid, cacheDir } = await daemon("c", ["--cache-encryption", "off"]);
  process.kill(pid, "SIGKILL");
  await until(() => !existsSync(`/proc/${pid}`), "the end of the daemon");
  await shred("c");
  await node.stop();
  const mount = await TestMount.mount(node, { tenant: "c", cacheDir, env: { KISEKI_CACHE_POOL_ID: id } });
  expect(await runOk("cat", [join(mount.path, "data/small-1")])).toBe(`${MARKER}\n`);
  await node.restart();
  await until(() => mount.log().includes("the caches are wiped"), "the wipe");
  expect(await run("cat", [join(mount.path, "data/small-2")])).toMatchObject({ stdout: "", stderr: expect.stringContaining("revoked") });
  expect(secretsIn(cacheDir)).toEqual([]);
  expect(await run("umount", [mount.path])).toMatchObject({ status: 0 });
  await until(() => !mount.isRunning, "the end of the mount");
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});

test("[OUTAGE-3] after a shred no staged file can be opened, and open ones return correct data or an error", async () => {
  await makeTenant("d");
  const { id, cacheDir } = await daemon("d");
  const mount = await TestMount.mount(node, { tenant: "d", cacheDir, env: { KISEKI_CACHE_POOL_ID: id } });
  const file = join(mount.path, "data/large");
  const program = `import os, sys
fd = os.open(${JSON.stringify(file)}, os.O_RDONLY)
line = b"${MARKER}\\n"
for _ in sys.stdin:
    try:
        data = b"".join(os.pread(fd, 1 << 20, at << 20) for at in range(5))
        print("right" if data == (line * (5_000_000 // len(line) + 1))[:5_000_000] else "wrong", flush=True)
    except OSError as error: print(error.strerror, flush=True)`;
  const reader = new Dialog("python3", ["-c", program]);
  reader.say("read");
  expect(await reader.line()).toBe("right");
  await shred("d");
  await until(() => mount.log().includes("the caches are wiped"), "the wipe");
  reader.say("read");
  expect(["right", "Key has been revoked"]).toContain((await reader.line()) ?? "");
  expect(await run("cat", [file])).toMatchObject({ stdout: "", stderr: expect.stringContaining("Key has been revoked") });
  await reader.end();
  expect(await run("umount", [mount.path])).toMatchObject({ status: 0 });
  await until(() => !mount.isRunning, "the end of the mount");
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});

test("[OUTAGE-2] staged files are served during an outage, until max_disconnect_seconds", async () => {
  await makeTenant("e");
  await runOk(KISEKI, ["policy", "set", "max_disconnect_seconds=6", "--data-dir", node.dataDir, "--tenant", "e"]);
  const { id, cacheDir } = await daemon("e");
  const mount = await TestMount.mount(node, { tenant: "e", cacheDir, env: { KISEKI_CACHE_POOL_ID: id } });
  await node.kill();
  expect(await runOk("sh", ["-c", `cd ${mount.path}/data; cat small-*; head -c ${MARKER.length} large`])).toContain(MARKER);
  await until(() => mount.log().includes("the caches are wiped"), "the wipe");
  expect(secretsIn(cacheDir).filter((name) => !name.endsWith("pool.key"))).toEqual([]);
  expect(await run("cat", [join(mount.path, "data/small-1")])).toMatchObject({
    stdout: "",
    stderr: expect.stringContaining("Input/output error"),
  });
  await node.restart();
  await until(() => mount.log().includes("a storage node responds again"), "the mount to reconnect");
  expect(await runOk("cat", [join(mount.path, "data/small-1")])).toBe(`${MARKER}\n`);
  await mount.unmount();
  expect(readdirSync(cacheDir)).toEqual(["node.lock"]);
});
