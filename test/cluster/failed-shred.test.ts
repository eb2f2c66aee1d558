/** A shred that fails on the tenant's owner. That node then refuses every request, also a second shred. */

import { afterAll, expect, test } from "bun:test";
import { renameSync } from "node:fs";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount } from "../support/harness.ts";

const NOT_AUTHORIZED = 4;

afterAll(cleanUp);

test("[CLUSTER-5] the replicas destroy the keys although the owner cannot overwrite its own", async () => {
  const cluster = await TestCluster.start();
  const credentials = await cluster.credentials("t");
  const mount = await TestMount.mount(cluster);
  await runOk("sh", ["-c", "echo secret > file"], { cwd: mount.path });
  await mount.unmount();
  await cluster.untilHealthy();
  await cluster.pinTenants();
  const owner = cluster.node(await cluster.owner());

  // SQLite keeps its descriptor, but the overwriting opens the file by name.
  declareFault();
  renameSync(join(owner.dataDir, "node.db-wal"), join(owner.dataDir, "away"));
  const shred = await run(KISEKI, ["tenant", "shred", "t", "--yes", "--data-addr", cluster.addr, "--credentials", credentials]);
  expect(shred.status).toBe(1);

  await owner.kill();
  for (const node of cluster.nodes.values()) {
    if (node === owner) continue;
    const list = await run(KISEKI, ["namespace", "list", "--data-addr", node.addr, "--credentials", credentials]);
    expect(list).toMatchObject({ status: NOT_AUTHORIZED, stdout: "" });
    await until(() => node.log().includes("its keys are destroyed"), "the replica to destroy the keys");
  }
  expect(shred.stderr).toContain("their remains are not overwritten");
});
