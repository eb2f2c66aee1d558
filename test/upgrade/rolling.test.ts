/** The procedures of docs/operate/UPGRADES.md, from the real binaries of earlier releases to this one, while applications write. */
import { afterEach, expect, setDefaultTimeout, test } from "bun:test";
import { rmSync } from "node:fs";
import { VERSION } from "#common/version.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, KISEKI, run, TestNode } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";
import { releaseBinary } from "../support/releases.ts";
import { Site } from "./site.ts";

setDefaultTimeout(900_000);
afterEach(cleanUp);

const OLD = await releaseBinary("49f8500");
const OLD_VERSION = "0.1.0";

async function restart(node: TestNode, binary: string): Promise<void> {
  node.binary = binary;
  await node.restart();
}

/** In every run, 0.1.0 meets the cluster's test below, and its single node is rolled back in stored-formats.test.ts. */
const LONG_RELEASES = [
  [OLD_VERSION, "49f8500"],
  ["0.4.0", "01afa83"],
  ["0.5.0", "570f43d"],
  ["0.6.0", "0790f0e"],
  ["0.7.0", "b296cb5"],
  ["0.8.0", "33b4492"],
  ["0.9.0", "b89ec4c"],
] as const;

test.each([...(IS_LONG ? LONG_RELEASES : []), ["0.10.0", "6b1f529"]] as const)(
  "a single node of %s is upgraded, rolled back and upgraded again, then the mounts are replaced",
  async (version, release) => {
    const old = await releaseBinary(release);
    const node = await TestNode.start({ binary: old });
    const site = await Site.start(node, old);
    for (const [step, binary] of Object.entries({ upgrade: KISEKI, rollback: old, "second upgrade": KISEKI })) {
      await site.underLoad(() => restart(node, binary));
      await site.expectWorking(`the node's ${step}`);
    }
    await site.replaceMounts(version);
    await site.expectNothingLost(node);
    expect(await node.stopAndVerify()).toMatchObject({ status: 0 });
  },
);

test("a cluster is upgraded node by node, then its format is raised and the mounts are replaced", async () => {
  // A lease that a loaded machine does not miss: this test is about planned restarts.
  const cluster = await TestCluster.start({ binary: OLD, names: ["a", "b"], init: ["--lease", "10s"] });
  const site = await Site.start(cluster, OLD);
  const upgrade = (...args: string[]): ReturnType<typeof run> => run(KISEKI, ["cluster", "upgrade", "--cluster", cluster.file, ...args]);
  const expectState = async (after: string, versions: string[], format: { current: number; available: number }): Promise<void> => {
    await cluster.untilHealthy();
    await site.expectWorking(after);
    const status = await cluster.status();
    expect({ after, versions: status?.nodes.map(({ version }) => version), format: status?.format }).toEqual({ after, versions, format });
  };
  const drain = (name: string): Promise<string> => site.underLoad(() => cluster.command("drain", name));
  const roll = async (name: string, binary: string): Promise<void> => {
    await drain(name);
    await restart(cluster.node(name), binary);
  };
  const mixed = { current: 3, available: 3 };

  // The new node fetches keys and metadata from old ones.
  await cluster.add("c");
  await expectState("adding a new node", [OLD_VERSION, OLD_VERSION, VERSION], mixed);
  expect(await upgrade()).toMatchObject({ status: 1, stdout: "", stderr: expect.stringContaining("by nodes a (0.1.0), b (0.1.0): ") });
  await roll("a", KISEKI);
  await expectState("upgrading a", [VERSION, OLD_VERSION, VERSION], mixed);

  // An old node that lost its disk fetches them from new ones. While it is down, it still prevents the switch.
  await drain("b");
  await cluster.node("b").stop();
  expect(await upgrade()).toMatchObject({ status: 1, stderr: expect.stringContaining("by node b (0.1.0, down): ") });
  rmSync(cluster.node("b").dataDir, { recursive: true });
  await cluster.node("b").restart();
  await expectState("rebuilding b", [VERSION, OLD_VERSION, VERSION], mixed);

  // The old node takes over from a new one, with the log that the new one wrote.
  await drain("a");
  await drain("c");
  expect(await cluster.owner()).toBe("b");
  await restart(cluster.node("a"), KISEKI);
  await restart(cluster.node("c"), OLD);
  await expectState("rolling back c", [VERSION, OLD_VERSION, OLD_VERSION], mixed);
  await roll("b", KISEKI);
  await expectState("upgrading b", [VERSION, VERSION, OLD_VERSION], mixed);
  expect(await upgrade()).toMatchObject({ status: 1, stderr: expect.stringContaining("by node c (0.1.0): ") });
  await roll("c", KISEKI);
  // The last old node is gone, so the tenant could return home. The status fails while it has no owner.
  await cluster.pinTenants();
  const upgraded = [VERSION, VERSION, VERSION];
  await expectState("upgrading c", upgraded, { current: 3, available: 4 });

  const table = await cluster.command("status");
  expect(table).toMatch(new RegExp(`^NODE .* VERSION .*\\na .* ${VERSION} .*\\n`));
  expect(table).toContain("cluster format 3; all nodes support 4: run kiseki cluster upgrade\n");
  expect(await upgrade("--dry-run")).toMatchObject({ status: 0, stdout: expect.stringContaining("would be raised from 3 to 4") });
  expect(await site.underLoad(upgrade)).toMatchObject({ status: 0, stdout: expect.stringContaining("was raised from 3 to 4") });
  expect(await upgrade()).toMatchObject({ status: 0, stdout: expect.stringContaining("already has format 4") });
  await expect(roll("c", OLD)).rejects.toThrow("format 4, and this kiseki reads format 3: use a newer kiseki");
  await restart(cluster.node("c"), KISEKI);
  await expectState("raising the format", upgraded, { current: 4, available: 4 });

  await site.replaceMounts(OLD_VERSION);
  await site.expectNothingLost(cluster);
});
