/** Rotation and holds while a cluster is upgraded from 0.3.0. */
import { afterAll, expect, test } from "bun:test";
import { kiseki } from "../support/cli.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, KISEKI, run } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";

afterAll(cleanUp);

const OLD = await releaseBinary("9cc5e22");

test("[SNAP-7] a cluster has no hold while a node of 0.3.0 could serve it, and refuses such a node afterwards", async () => {
  const cluster = await TestCluster.start({ binary: OLD, names: ["a", "b"], init: ["--lease", "10s"] });
  const connection = ["--namespace", "default", "--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")];
  const snapshot = (...args: string[]) => kiseki(["snapshot", ...args, ...connection]);
  const upgrade = async (name: string): Promise<void> => {
    await cluster.node(name).stop();
    cluster.node(name).binary = KISEKI;
    await cluster.node(name).restart();
    await cluster.untilHealthy();
  };
  await snapshot("create", "v1");
  expect(await snapshot("create", "v2", "--keep", "1")).toMatchObject({
    status: 0,
    stdout: expect.stringContaining("deleted snapshot v1"),
    stderr: expect.stringContaining("also deletes snapshots that are mounted"),
  });
  expect(await snapshot("hold", "v2")).toMatchObject({ status: 1, stderr: expect.stringContaining("upgrade it to kiseki 0.4.0") });

  await cluster.untilHealthy();
  await cluster.command("drain", "a");
  await upgrade("a");
  await cluster.command("drain", "b");
  expect(await snapshot("hold", "v2")).toMatchObject({ status: 1, stderr: expect.stringContaining("these nodes lack: b (0.3.0)") });
  await upgrade("b");
  expect(await snapshot("hold", "v2")).toMatchObject({ status: 0 });

  await cluster.node("b").stop();
  const serve = ["serve", "--cluster", cluster.file, "--node-id", "b", "--data-dir", cluster.node("b").dataDir, "--listen", "127.0.0.1:0"];
  expect(await run(OLD, serve)).toMatchObject({ status: 1, stderr: expect.stringContaining("use a newer kiseki") });
});
