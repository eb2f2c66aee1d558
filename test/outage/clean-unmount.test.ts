/** `kiseki umount` without a node succeeds exactly if the mount knows its changes to be durable. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, isMounted, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { untilDisconnected } from "../support/mount/outage.ts";
import { activityOf } from "../support/mount/request-counts.ts";

afterAll(cleanUp);

const write = (mount: TestMount, name: string): Promise<string> => runOk("sh", ["-c", 'echo kept > "$0"', join(mount.path, name)]);

test("[OUTAGE-10] after an orderly stop of the node, mounts end without it, and their last changes are stored", async () => {
  const node = await TestNode.start();
  const mounts = [await TestMount.mount(node), await TestMount.mount(node, { args: ["-o", "wsync"] })];
  for (const [i, mount] of mounts.entries()) await write(mount, `file${i}`);
  await node.stop();
  for (const mount of mounts) await untilDisconnected(mount);
  for (const { path } of mounts) expect(await runOk(KISEKI, ["umount", path])).toContain("flushed and unmounted");
  await node.restart();
  await using again = await TestMount.mount(node);
  expect(["file0", "file1"].map((name) => readFileSync(join(again.path, name), "utf8"))).toEqual(["kept\n", "kept\n"]);
});

test("[OUTAGE-10] a mount that has been quiet ends after its node was killed", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, { args: ["-o", "wsync"] });
  await write(mount, "file");
  await until(async () => ((await activityOf(mount.path)).node.operations.sync?.latency.count ?? 0) > 0);
  await node.kill();
  await untilDisconnected(mount);
  expect(await runOk(KISEKI, ["umount", mount.path])).toContain("flushed and unmounted");
});

test("[OUTAGE-10] a mount that has missed the node's stop does not take its changes for durable", async () => {
  const node = await TestNode.start();
  const mount = await TestMount.mount(node, { args: ["-o", "wsync"] });
  await write(mount, "file");
  mount.freeze();
  await node.stop();
  mount.resume();
  expect(await run(KISEKI, ["umount", mount.path])).toMatchObject({ status: 3 });
  expect(isMounted(mount.path)).toBe(true);
});
