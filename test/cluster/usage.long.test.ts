/** Usage across releases. */
import { afterEach, expect, setDefaultTimeout, test } from "bun:test";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, KISEKI, TestNode } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";
import { Files, GC_SOON, limit, type Site, used } from "./usage-files.ts";

setDefaultTimeout(600_000);
afterEach(cleanUp);

const old = await releaseBinary();

async function start(site: Site): Promise<Files> {
  const files = await Files.start(site);
  await limit(site, "--bytes", "1G");
  await limit(site, "--namespace", "proj", "--bytes", "1G");
  return files;
}

async function expectUsage(site: Site, files: Files): Promise<void> {
  expect([await used(site), await used(site, "--namespace", "proj")]).toEqual([files.count(), files.count("proj/")]);
}

test("[NODE-7, NODE-8] usage stays right while nodes of the last release and of this one are the owner in turn", async () => {
  const cluster = await TestCluster.start({ names: ["a"], binary: old, serve: () => GC_SOON });
  const files = await start(cluster);
  await files.change(20, false);
  await cluster.add("b");
  for (const [from, to] of ["ab", "ba", "ab"]) {
    await cluster.untilHealthy();
    await cluster.command("drain", from);
    expect(await cluster.owner()).toBe(to);
    await cluster.node(from).restart();
    await files.change(10, false);
    await expectUsage(cluster, files);
  }
});

test("[NODE-7, NODE-8] and while a single node is killed, and started with either release", async () => {
  const node = await TestNode.start();
  const files = await start(node);
  for (const binary of [old, KISEKI]) {
    await files.change(15, false);
    node.binary = binary;
    await node.restart("SIGKILL");
    await expectUsage(node, files);
  }
  await files.mount.unmount();
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});
