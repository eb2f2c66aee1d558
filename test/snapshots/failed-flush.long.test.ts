/** Snapshot commands on a mount whose flush fails. */
import { afterAll, expect, test } from "bun:test";
import { refused } from "../recovery/site.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, TestNode } from "../support/harness.ts";
import { sh, snapshot } from "./support.ts";

afterAll(cleanUp);

/** Writes through a mapping reserve no space, so the full quota loses them. */
const LOSE_WRITES = `python3 -c "
import mmap, os
fd = os.open('sparse', os.O_RDWR)
with mmap.mmap(fd, 0) as pages: pages[:] = os.urandom(len(pages))
"`;

test("[SNAP-1] a lost write fails snapshot create once, which then prunes nothing, and does not stop a restore", async () => {
  await using node = await TestNode.start();
  await using mount = await TestMount.mount(node);
  await sh(mount, "truncate -s 16M sparse");
  await snapshot("create", mount, "daily-1");
  await runOk(KISEKI, ["tenant", "limit", "t", "--data-dir", node.dataDir, "--bytes", "4M"]);
  await node.restart();
  declareFault();
  await sh(mount, LOSE_WRITES);
  const create = () => run(KISEKI, ["snapshot", "create", mount.path, "daily-2", "--prefix", "daily-", "--keep", "1"]);
  expect(await create()).toMatchObject(refused("Disk quota exceeded); nothing was changed"));
  expect(await sh(mount, "ls .kiseki/snapshots")).toBe("daily-1\n");
  for (const options of [[], ["--no-undo"]]) {
    await sh(mount, `touch added; ${LOSE_WRITES}`);
    const restored = await run(KISEKI, ["snapshot", "restore", mount.path, "daily-1", ...options]);
    expect(restored).toMatchObject({ status: 0, stderr: expect.stringContaining("Disk quota exceeded") });
    expect(await sh(mount, "ls")).toBe("sparse\n");
  }
  expect(await create()).toMatchObject({ status: 0, stderr: "" });
});
