/** While no node is reachable, cached data is served regardless of its age. */

import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount } from "../support/harness.ts";
import { dropKernelCache } from "../support/mount/kernel-cache.ts";
import { META_TTL_MS, mountOf, nodeWithPolicy, untilWithoutRequests } from "../support/mount/outage.ts";
import { activityOf } from "../support/mount/request-counts.ts";

afterAll(cleanUp);

test("[OUTAGE-1] a job keeps reading cached data, names and attributes, however old they are", async () => {
  const node = await nodeWithPolicy("max_disconnect_seconds=120");
  const mount = await mountOf(node);
  const directory = join(mount.path, "data");
  await runOk("sh", [
    "-ec",
    `mkdir -p ${directory}/sub; head -c 3000000 /dev/urandom > ${directory}/large; echo small > ${directory}/sub/small; ln -s large ${directory}/link`,
  ]);
  const look = `cd ${directory} && ls -lR . && cat sub/small && md5sum large link && test ! -e absent`;
  await runOk("sh", ["-ec", look]);
  const before = await runOk("sh", ["-ec", look]);
  await node.kill();
  await Bun.sleep(2 * META_TTL_MS);
  await dropKernelCache(mount);
  // The first call may wait until the client has ruled out a restart.
  const first = await run("sh", ["-ec", look]);
  expect(first).toMatchObject({ status: 0, stdout: before });
  for (let i = 0; i < 3; i++) {
    await untilWithoutRequests(mount, async () => {
      await Bun.sleep(2 * META_TTL_MS);
      await dropKernelCache(mount);
      expect(await run("sh", ["-ec", look])).toMatchObject({ status: 0, stdout: before });
    });
  }
  await node.restart();
  await runOk("sh", ["-ec", `echo new > ${directory}/sub/small; cat ${directory}/sub/small`]);
  await mount.unmount();
});

test("[OUTAGE-11] a mount of several namespaces still lists them", async () => {
  const node = await nodeWithPolicy("max_disconnect_seconds=120");
  const where = ["--data-addr", node.addr, "--credentials", await node.credentials("t")];
  await runOk(KISEKI, ["namespace", "create", "more", ...where]);
  const mount = await TestMount.mount(node, { namespace: "all", args: ["-o", `meta_ttl_ms=${META_TTL_MS}`] });
  const look = `cd ${mount.path}; ls -l . && cat more/f`;
  await runOk("sh", ["-ec", `echo x > ${mount.path}/more/f; ${look}`]);
  await node.kill();
  await Bun.sleep(2 * META_TTL_MS);
  expect(await run("sh", ["-ec", look])).toMatchObject({ status: 0, stdout: expect.stringContaining("default") });
  await untilWithoutRequests(mount, async () => {
    await Bun.sleep(2 * META_TTL_MS);
    expect(await run("sh", ["-ec", look])).toMatchObject({ status: 0, stdout: expect.stringContaining("x\n") });
  });
});

test("[OUTAGE-1] data that another mount has changed is not served from memory in an outage, and is visible once the node is back", async () => {
  const node = await nodeWithPolicy("max_disconnect_seconds=120");
  const reader = await mountOf(node);
  const writer = await mountOf(node);
  await runOk("sh", ["-ec", `echo old > ${reader.path}/recalled; echo old > ${reader.path}/kept; cat ${reader.path}/*`]);
  await Bun.sleep(2 * META_TTL_MS);
  await runOk("sh", ["-ec", `echo new > ${writer.path}/recalled`]);
  await node.kill();
  await dropKernelCache(reader);
  expect(await run("cat", [join(reader.path, "kept")])).toMatchObject({ status: 0, stdout: "old\n" });
  // The node recalled the reader's lease before it died, so reading this file waits for a node.
  const before = (await activityOf(reader.path)).node.waiting;
  const waiting = run("cat", [join(reader.path, "recalled")]);
  await until(async () => (await activityOf(reader.path)).node.waiting > before, "the read to wait for the node");
  expect(Bun.peek.status(waiting)).toBe("pending");
  await node.restart();
  expect(await waiting).toMatchObject({ status: 0, stdout: "new\n" });
  expect(await run("cat", [join(reader.path, "kept")])).toMatchObject({ status: 0, stdout: "old\n" });
});
