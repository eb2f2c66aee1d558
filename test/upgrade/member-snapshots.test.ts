/** The snapshots of grants, with the commands, nodes and replicas of release 0.10.0, which does not know them. */
import { afterEach, expect, test } from "bun:test";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, KISEKI, run, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { releaseBinary } from "../support/releases.ts";

afterEach(cleanUp);

const OLD = await releaseBinary();

function argumentsOf(addr: string, file: string, line: string): string[] {
  return ["snapshot", ...line.split(" "), "--namespace", "default", "--data-addr", addr, "--credentials", file];
}

/** Each snapshot's name, and its creator if the binary shows one. */
async function listed(binary: string, addr: string, file: string): Promise<string[]> {
  const lines = (await runOk(binary, argumentsOf(addr, file, "list --json"))).trim().split("\n");
  return lines.map((line) => JSON.parse(line)).map(({ name, creator }) => `${name} ${creator?.label ?? creator?.role ?? ""}`.trim());
}

async function restart(node: TestNode, binary: string): Promise<void> {
  node.binary = binary;
  await node.restart();
}

test("[SNAP-15, SNAP-16] the last release's --keep spares a grant's snapshot, and its node and backup keep the creator", async () => {
  const node = await TestNode.start({ binary: OLD });
  const own = await node.credentials("t");
  const create = (binary: string, file: string, line: string) => runOk(binary, argumentsOf(node.addr, file, `create ${line}`));
  const plain = await issueGrantFile(node, own);
  await create(KISEKI, own, "v1 --keep 2");
  const ca = ["--ca", join(node.dataDir, "pki"), "--data-addr", node.addr];
  const granting = ["tenant", "grant", "t", ...ca, "--credentials", own, "--namespace", "default", "--expires", "1h", "--out", "-"];
  expect(await run(KISEKI, [...granting, "--snapshots"])).toMatchObject({ status: 1, stderr: expect.stringContaining("upgrade it first") });

  await restart(node, KISEKI);
  const alice = await issueGrantFile(node, own, "--snapshots", "--label", "alice");
  expect(await run(KISEKI, argumentsOf(node.addr, plain.file, "create v2"))).toMatchObject({ status: 4 });
  for (const name of ["v2", "v3"]) await create(KISEKI, alice.file, name);
  await create(OLD, own, "v3 --keep 2");
  expect(await listed(OLD, node.addr, own)).toEqual(["v1", "v3"]);
  expect(await runOk(OLD, ["tenant", "grants", "t", ...ca])).toContain("alice");
  const expected = ["v1 administrator", "v2 alice", expect.stringMatching(/^grant-\w+-v3 alice$/), "v3 administrator"];
  expect(await listed(KISEKI, node.addr, own)).toEqual(expected);

  await restart(node, OLD);
  const fallbacks = [expect.stringMatching(/^grant-\w+-v2$/), expect.stringMatching(/^grant-\w+-v3$/)];
  expect(await listed(OLD, node.addr, alice.file)).toEqual(["v1", ...fallbacks, "v3"]);
  expect(await run(KISEKI, argumentsOf(node.addr, alice.file, "delete v1"))).toMatchObject({ status: 4 });
  const [to, dataDir] = [tempDirectory("backup-"), join(tempDirectory(), "restored")];
  await runOk(OLD, ["backup", "--data-dir", node.dataDir, "--to", to]);
  await runOk(KISEKI, ["restore", "--from", to, "--data-dir", dataDir]);
  expect(await listed(KISEKI, (await TestNode.start({ dataDir })).addr, own)).toEqual(expected);
});

test("[SNAP-16] a replica of the last release keeps the creator", async () => {
  const cluster = await TestCluster.start({ binary: OLD, names: ["a", "b"], init: ["--lease", "10s"] });
  const own = await cluster.credentials("t");
  await runOk(KISEKI, argumentsOf(cluster.addr, own, "create v1"));
  await cluster.untilHealthy();
  await restart(cluster.node("a"), KISEKI);
  await cluster.untilHealthy();
  await cluster.command("drain", "b");
  await cluster.pinTenants();
  await cluster.node("b").restart();
  await cluster.untilHealthy();
  expect(await cluster.owner()).toBe("a");
  const alice = await issueGrantFile(cluster.node("a"), own, "--snapshots", "--label", "alice");
  await runOk(KISEKI, argumentsOf(cluster.addr, alice.file, "create v2"));

  await cluster.command("drain", "a");
  await cluster.node("a").stop();
  expect(await listed(OLD, cluster.addr, own)).toEqual(["v1", expect.stringMatching(/^grant-\w+-v2$/)]);
  await restart(cluster.node("b"), KISEKI);
  expect(await cluster.owner()).toBe("b");
  expect(await listed(KISEKI, cluster.node("b").addr, own)).toEqual(["v1 administrator", "v2 alice"]);
});
