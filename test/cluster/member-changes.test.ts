/** No change of members strands a tenant or leaves anything behind. The tests mostly wait for housekeeping, so they run concurrently. */
import { afterAll, expect, test } from "bun:test";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { issueNode } from "#common/pki/certificates.ts";
import { MIB } from "#common/protocol/limits.ts";
import { BATCH_MAX_BYTES } from "#node/cluster/replication/tenant-log.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, run, tempDirectory } from "../support/harness.ts";
import { smallDisk } from "../support/node/disk.ts";
import { ChangingCluster, FIRST, SECOND, THIRD } from "./changing-cluster.ts";
import { untilHousekeeping } from "./housekeeping.ts";

afterAll(cleanUp);

test.concurrent("[CLUSTER-13] a complete node serves although it is no replica, and all replicas are new and down", async () => {
  await using cluster = await ChangingCluster.create(THIRD, 2);
  await cluster.stop(THIRD);
  for (const name of [FIRST, SECOND]) await cluster.start(name).then(() => cluster.stop(name));
  await cluster.start(THIRD);
  await cluster.write();
  expect(await cluster.isIntact()).toBe(true);

  await Promise.all([cluster.start(FIRST), cluster.start(SECOND)]);
  expect(await cluster.command("drain", THIRD)).toMatchObject({ status: 0 });
  await until(() => !cluster.hasCopy(THIRD), "the former replica to delete its copy");
  expect(await cluster.isIntact()).toBe(true);
});

test.concurrent("[CLUSTER-14] the last copy is removed only by force, and serves again if its node returns", async () => {
  await using cluster = await ChangingCluster.create(FIRST, 3);
  await cluster.stop(FIRST);
  await cluster.start(SECOND);
  const refusal = { status: 1, stdout: "", stderr: expect.stringContaining("no running node has a complete copy of tenant t") };
  expect(await cluster.command("remove", FIRST)).toMatchObject(refusal);
  expect(await cluster.keys("member/")).toHaveLength(2);
  expect((await cluster.command("remove", FIRST, "--force")).stdout).toContain("keep its data directory");

  await cluster.start(FIRST);
  await cluster.untilComplete();
  for (const name of [FIRST, SECOND]) await cluster.stop(name);
  // Nothing proves that a stopped node still has its disk.
  expect(await cluster.command("remove", FIRST)).toMatchObject(refusal);
  await cluster.start(SECOND);
  expect((await cluster.command("remove", FIRST)).stdout).toContain("its data directory can be deleted");
  expect(await cluster.isIntact()).toBe(true);
});

test.concurrent("[CLUSTER-13] a tenant's only replica survives a start with the wrong directory, and can be drained and replaced", async () => {
  await using cluster = await ChangingCluster.create(FIRST, 1);
  await cluster.stop(FIRST);
  await cluster.start(FIRST, { dataDir: tempDirectory("empty-") });
  await cluster.stop(FIRST);
  await cluster.start(FIRST);
  await cluster.write();

  await cluster.start(SECOND);
  expect(await cluster.command("drain", FIRST)).toMatchObject({ status: 0 });
  await cluster.stop(FIRST);
  expect(await cluster.command("remove", FIRST)).toMatchObject({ status: 0 });
  expect(await cluster.isIntact()).toBe(true);
});

test.concurrent("[CLUSTER-13] without an owner, a new replica copies from a drained node", async () => {
  await using cluster = await ChangingCluster.create(FIRST, 3);
  await cluster.start(SECOND);
  expect(await cluster.command("drain", FIRST)).toMatchObject({ status: 0 });
  await cluster.write();
  await cluster.stop(SECOND);
  await cluster.start(THIRD);
  expect(await cluster.isIntact()).toBe(true);
  expect(await cluster.text("owner/t")).toBe(THIRD);
});

test.concurrent("a deleted namespace and an interrupted copy leave nothing, also on a node that was down", async () => {
  await using cluster = await ChangingCluster.create(FIRST, 2);
  await cluster.start(SECOND);
  await cluster.withClient((client) => client.call("namespaceCreate", { name: "gone" }));
  await cluster.write({ ns: "gone" });
  await cluster.untilTruncated();
  await cluster.stop(SECOND);
  expect(cluster.hasCopy(SECOND, "gone")).toBe(true);
  await cluster.withClient((client) => client.call("namespaceDelete", { name: "gone", force: true }));
  const interrupted = join(cluster.dataDir(SECOND), `fetched-${crypto.randomUUID()}`);
  writeFileSync(interrupted, "part");
  await cluster.start(SECOND);
  await untilHousekeeping(async () => !(await cluster.keys()).some((key) => key.includes("gone")), "its keys to go");
  expect([cluster.hasCopy(SECOND, "gone"), existsSync(interrupted)]).toEqual([false, false]);
  expect(await cluster.isIntact()).toBe(true);
});

test.concurrent("[CRED-5] a node presents its renewed certificate to other nodes", async () => {
  await using cluster = await ChangingCluster.create(FIRST, 2);
  await cluster.start(SECOND, { renewalCheckMs: 2_000 });
  const { peers } = cluster.nodes.get(SECOND).node.storage.member;
  const before = peers.identity.cert;
  const pki = join(cluster.dataDir(SECOND), "pki");
  const expiring = await issueNode(cluster.file.ca, cluster.file.cluster, "n", ["127.0.0.1"], 10);
  writeFileSync(join(pki, "node.key"), expiring.key);
  writeFileSync(join(pki, "node.crt"), expiring.cert);
  await until(() => peers.identity.cert !== before && peers.identity.cert === readFileSync(join(pki, "node.crt"), "utf8"), "the renewal");
  const fetched = () => peers.call(cluster.nodes.get(FIRST).address, "replicaKeys", { tenant: "t" }).catch(() => null);
  await until(async () => (await fetched())?.keys.length === 1, "the other node to accept it");
});

test.concurrent("[CLUSTER-15] a replica with a full disk does not fill etcd, says so, and recovers when there is space", async () => {
  const QUOTA_MIB = 64;
  await using cluster = await ChangingCluster.create(FIRST, 2, ["--quota-backend-bytes", String(QUOTA_MIB * MIB)]);
  const disk = await smallDisk("96M");
  await cluster.start(SECOND, { dataDir: join(disk, "data") });
  await cluster.untilComplete();
  for (let mib = 0; mib < QUOTA_MIB / 3; mib += 2) {
    // In each round, because the node gives up its reserve.
    await run("sh", ["-c", `cat /dev/zero >> ${disk}/other`]);
    await cluster.write({ count: 4, bytes: MIB / 2 });
  }
  await until(async () => (await cluster.problems()).includes(`too full for its copies of the metadata: ${disk}`), "the report");
  expect((await cluster.keys("~log/")).length * BATCH_MAX_BYTES).toBeLessThan((QUOTA_MIB / 4) * MIB);
  rmSync(join(disk, "other"));
  await cluster.untilComplete();
  await cluster.stop(FIRST);
  expect(await cluster.isIntact()).toBe(true);
});

test.concurrent("[CLUSTER-4] a replica that was down applies a long log, also if nothing more is written", async () => {
  await using cluster = await ChangingCluster.create(FIRST, 2);
  await cluster.start(SECOND);
  await cluster.untilComplete();
  await cluster.stop(SECOND);
  await cluster.write({ count: 20, bytes: MIB / 2 });
  await cluster.start(SECOND);
  await cluster.untilTruncated();
  await cluster.stop(FIRST);
  expect(await cluster.isIntact()).toBe(true);
});
