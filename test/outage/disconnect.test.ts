/** After max_disconnect_seconds without a reachable node, all caches are wiped. Nothing is served until a node is back. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, Dialog, run, runOk } from "../support/harness.ts";
import { DISCONNECT_SECONDS, mountOf, nodeWithPolicy, untilDisconnected, untilWithoutRequests } from "../support/mount/outage.ts";

afterAll(cleanUp);

test("[OUTAGE-2] after max_disconnect_seconds everything is wiped: reading fails at once, and works again when the node is back", async () => {
  const node = await nodeWithPolicy(`max_disconnect_seconds=${DISCONNECT_SECONDS}`);
  const mount = await mountOf(node);
  const file = join(mount.path, "f");
  await runOk("sh", ["-ec", `head -c 3000000 /dev/urandom > ${file}; echo small > ${mount.path}/small; cat ${mount.path}/*`]);
  const sum = await runOk("md5sum", [file]);
  // Keeps the file open, and reads one byte for each line of input.
  const program = `import os, sys
fd = os.open(${JSON.stringify(file)}, os.O_RDONLY)
for line in sys.stdin:
    try: print(len(os.pread(fd, 1, 2_000_000)), flush=True)
    except OSError as error: print(error.strerror, flush=True)`;
  const holder = new Dialog("python3", ["-c", program]);
  const read = async (): Promise<string | null> => {
    holder.say("read");
    return await holder.line();
  };
  expect(await read()).toBe("1");
  // A listing would first try to send an unsent batch.
  await runOk("sync", [mount.path]);
  await node.kill();
  await runOk("sh", ["-c", `for i in $(seq 300); do grep -q "caches are wiped" ${mount.logFile} && exit 0; sleep 0.1; done; exit 1`]);
  expect(mount.log()).toContain("no storage node has responded for too long");
  for (const command of [`md5sum ${file}`, `cat ${mount.path}/small`, `ls -l ${mount.path}/`]) {
    await untilWithoutRequests(mount, async () => {
      const result = await run("sh", ["-c", command]);
      expect(result.status).not.toBe(0);
      expect(result.stderr).toContain("Input/output error");
    });
  }
  expect(await read()).toBe("Input/output error");
  await node.restart();
  await runOk("sh", ["-c", `for i in $(seq 100); do md5sum ${file} 2>/dev/null && exit 0; sleep 0.1; done; exit 1`]);
  expect(await runOk("md5sum", [file])).toBe(sum);
  expect(await runOk("cat", [join(mount.path, "small")])).toBe("small\n");
  await runOk("sh", ["-c", `for i in $(seq 100); do grep -q "responds again" ${mount.logFile} && exit 0; sleep 0.1; done; exit 1`]);
  expect(await read()).toBe("1");
  await holder.end();
  await mount.unmount();
});

test("[OUTAGE-2] heartbeats keep an idle mount connected", async () => {
  const node = await nodeWithPolicy(`max_disconnect_seconds=${DISCONNECT_SECONDS}`);
  const mount = await mountOf(node);
  await runOk("sh", ["-ec", `echo kept > ${mount.path}/f; cat ${mount.path}/f`]);
  await Bun.sleep((DISCONNECT_SECONDS + 1) * 1_000);
  expect(mount.log()).not.toContain("for too long");
  await mount.unmount();
});

test("[OUTAGE-2] without a node, unmounting works before and after the wipe", async () => {
  const unmounts = async (seconds: number, wipes: boolean): Promise<void> => {
    const node = await nodeWithPolicy(`max_disconnect_seconds=${seconds}`);
    const mount = await mountOf(node);
    await runOk("sh", ["-ec", `echo x > ${mount.path}/f; sync ${mount.path}/f; cat ${mount.path}/f`]);
    await node.kill();
    await untilDisconnected(mount);
    if (wipes) await until(() => mount.log().includes("caches are wiped"));
    expect(await run("umount", [mount.path], { timeoutMs: 10_000 })).toMatchObject({ status: 0 });
    await until(() => !mount.isRunning, "the mount process to exit without its node", 10_000);
  };
  await Promise.all([unmounts(120, false), unmounts(DISCONNECT_SECONDS, true)]);
});
