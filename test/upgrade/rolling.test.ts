/** The procedures of docs/operate/UPGRADES.md, from the real binary of the last release to this one, while applications write. */
import { afterEach, expect, setDefaultTimeout, test } from "bun:test";
import { rmSync } from "node:fs";
import { VERSION } from "#common/version.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, KISEKI, run, TestNode } from "../support/harness.ts";
import { RELEASE, releaseBinary } from "../support/releases.ts";
import { Site } from "./site.ts";

setDefaultTimeout(900_000);
afterEach(cleanUp);

const OLD = await releaseBinary();
const OLD_VERSION = RELEASE.version;

async function restart(node: TestNode, binary: string): Promise<void> {
  node.binary = binary;
  await node.restart();
}

test("a single node is upgraded, rolled back and upgraded again, then the mounts are replaced, and rolled back", async () => {
  const node = await TestNode.start({ binary: OLD });
  const site = await Site.start(node, OLD);
  for (const [step, binary] of Object.entries({ upgrade: KISEKI, rollback: OLD, "second upgrade": KISEKI })) {
    await site.underLoad(() => restart(node, binary));
    await site.expectWorking(`the node's ${step}`);
  }
  await site.replaceMounts();
  await site.rollBackMounts(OLD);
  await site.expectNothingLost(node);
  expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
});

test("a cluster is upgraded node by node, can roll back at any time, and then its mounts are replaced", async () => {
  // A lease that a loaded machine does not miss: this test is about planned restarts.
  const cluster = await TestCluster.start({ binary: OLD, names: ["a", "b"], init: ["--lease", "10s"] });
  const site = await Site.start(cluster, OLD);
  const upgrade = (...args: string[]): ReturnType<typeof run> => run(KISEKI, ["cluster", "upgrade", "--cluster", cluster.file, ...args]);
  const expectState = async (after: string, versions: string[]): Promise<void> => {
    await cluster.untilHealthy();
    await site.expectWorking(after);
    const status = await cluster.status();
    expect({ after, versions: status?.nodes.map(({ version }) => version), format: status?.format }).toEqual({
      after,
      versions,
      format: { current: 7, available: 7 },
    });
  };
  const drain = (name: string): Promise<string> => site.underLoad(() => cluster.command("drain", name));
  const roll = async (name: string, binary: string): Promise<void> => {
    await drain(name);
    await restart(cluster.node(name), binary);
  };

  // The new node fetches keys and metadata from old ones.
  await cluster.add("c");
  await expectState("adding a new node", [OLD_VERSION, OLD_VERSION, VERSION]);
  await roll("a", KISEKI);
  await expectState("upgrading a", [VERSION, OLD_VERSION, VERSION]);

  // An old node that lost its disk fetches them from new ones.
  await drain("b");
  await cluster.node("b").stop();
  rmSync(cluster.node("b").dataDir, { recursive: true });
  await cluster.node("b").restart();
  await expectState("rebuilding b", [VERSION, OLD_VERSION, VERSION]);

  // The old node takes over from a new one, with the log that the new one wrote.
  await drain("a");
  await drain("c");
  expect(await cluster.owner()).toBe("b");
  await restart(cluster.node("a"), KISEKI);
  await restart(cluster.node("c"), OLD);
  await expectState("rolling back c", [VERSION, OLD_VERSION, OLD_VERSION]);
  await roll("b", KISEKI);
  await expectState("upgrading b", [VERSION, VERSION, OLD_VERSION]);
  await roll("c", KISEKI);
  // The last old node is gone, so the tenant could return home. The status fails while it has no owner.
  await cluster.pinTenants();
  const upgraded = [VERSION, VERSION, VERSION];
  await expectState("upgrading c", upgraded);

  const table = await cluster.command("status");
  expect(table).toMatch(new RegExp(`^NODE .* VERSION .*\\na .* ${VERSION} .*\\n`));
  expect(await site.underLoad(upgrade)).toMatchObject({ status: 0, stdout: expect.stringContaining("already has format 7") });

  await site.replaceMounts();
  await site.expectNothingLost(cluster);
});
