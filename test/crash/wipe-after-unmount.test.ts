/** A detached mount's process outlives its FUSE session while it waits for a node. */
import { afterAll, expect, test } from "bun:test";
import { DEADLINE_MS, until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount } from "../support/harness.ts";
import { mountProcessEnded } from "../support/mount/mount-processes.ts";
import { DISCONNECT_SECONDS, nodeWithPolicy } from "../support/mount/outage.ts";

afterAll(cleanUp);

test("[OUTAGE-2] a mount that was detached in an outage survives the wipe of its caches, and then stores its files", async () => {
  const node = await nodeWithPolicy(`max_disconnect_seconds=${DISCONNECT_SECONDS}`);
  const mount = await TestMount.mount(node, { args: ["-o", "hard"] });
  await runOk("sh", [
    "-ec",
    'mkdir "$0/job"; for i in 1 2 3; do echo $i > "$0/job/$i"; done; kill -9 $1; umount -i -l -c "$0"',
    mount.path,
    String(node.pid),
  ]);
  await node.kill();
  await until(() => /wiped/.test(mount.log()) || !mount.isRunning);
  await node.restart();
  expect(await mountProcessEnded(mount.path, DEADLINE_MS)).toBe(true);
  expect(mount.log()).toContain('"msg":"unmounted"');
  await using again = await TestMount.mount(node);
  expect(await runOk("sh", ["-c", "cat job/*"], { cwd: again.path })).toBe("1\n2\n3\n");
});
