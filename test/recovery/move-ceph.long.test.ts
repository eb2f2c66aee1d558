/** Moves and restores between a real Ceph pool and a real bucket. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, KISEKI, runOk, TestNode } from "../support/harness.ts";
import { TestCeph } from "../support/stores/ceph.ts";
import { inMount, newDirectory, Site, SUMS, writeFiles } from "./site.ts";

afterAll(cleanUp);

test("[MOVE-1, BACKUP-12] a node moves from S3 to Ceph and back, and its backup becomes a cluster on Ceph", async () => {
  const ceph = await TestCeph.start();
  const { S3_BUCKET, S3_ENDPOINT, CEPH_POOL, CEPH_CONF } = ceph.settings;
  const env = ceph.s3Environment;
  const bucket = (prefix: string) => [`s3://${S3_BUCKET}/${prefix}`, "--s3-endpoint", S3_ENDPOINT];
  const pool = (namespace: string) => [`rados://${CEPH_POOL}/${namespace}`, "--ceph-conf", CEPH_CONF];
  let node = await TestNode.start({ args: ["--chunks", ...bucket("first")], env });
  const { dataDir } = node;
  const kiseki = (...args: string[]) => runOk(KISEKI, [...args, "--data-dir", dataDir], { env });
  await kiseki("tenant", "place", "placed", "--chunks", ...pool("placed"));
  // A later term must move with the claim.
  await kiseki("gc", "--take-store");
  const tenants = [await node.credentials("t"), await node.credentials("placed")];
  const inEach = (script: string) => Promise.all(tenants.map((credentials) => inMount(node.addr, credentials, script)));
  const sums = await inEach(`${writeFiles("f", 20)}; head -c 9M /dev/urandom > large; ${SUMS}`);
  for (const to of [pool("second"), bucket("third")]) {
    expect(await kiseki("move-chunks", "--to", ...to)).toContain("tenant placed stays in its own store");
    await node.stop();
    expect(await kiseki("move-chunks", "--switch", "--to", ...to)).toContain("of these 0 new");
    node = await TestNode.start({ dataDir, args: ["--chunk-cache-max", "0"], env });
    expect(await inEach(SUMS)).toEqual(sums);
    expect(node.log()).not.toContain("--take-store");
  }
  await kiseki("backup", "--to", ...bucket("backups"));
  await node.stop();

  const [restored, [chunks, ...access]] = [newDirectory(), pool("restored")];
  await runOk(
    KISEKI,
    ["restore", "--from", ...bucket("backups"), "--data-dir", restored, "--ca", node.dataDir, "--chunks", chunks, ...access],
    { env },
  );
  const site = await Site.create(["--ca", join(restored, "pki"), ...access], chunks);
  const imported = await runOk(KISEKI, ["cluster", "import", ...site.as("a"), "--data-dir", restored, "--json"]);
  expect(JSON.parse(imported)).toMatchObject({ tenants: 2, copiedBytes: 0, damages: 0 });
  node = await site.start("a", restored);
  expect(await inEach(SUMS)).toEqual(sums);
  await site.untilHealthy();
}, 900_000);
