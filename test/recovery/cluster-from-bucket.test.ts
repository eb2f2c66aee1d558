/** A cluster loses etcd and all node disks, and comes back from the metadata backup in its bucket. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { inMount, newDirectory, refused, Site, SUMS, serveOnce, writeFiles } from "./site.ts";

let s3: TestS3;
beforeAll(async () => {
  s3 = await TestS3.start();
}, S3_START_MS);
afterAll(cleanUp);

test("[BACKUP-5, BACKUP-9] with etcd and all disks lost, a new node is refused, and the bucket recovers the cluster", async () => {
  const env = s3.environment;
  const access = ["--s3-endpoint", s3.direct.endpoint];
  const site = await Site.create(access, `s3://${s3.bucket}/lost`);
  const port = await freePort();
  const node = await TestNode.start({ args: [...site.as("a"), ...access, "--metadata-backup-interval", "1s", "--http", `${port}`], env });
  const credentials = await node.credentials("t");
  const sums = await inMount(node.addr, credentials, `${writeFiles("f", 3)}; mkdir d; echo small > d/inline; ${SUMS}`);
  const writtenSec = Date.now() / 1_000;
  const backedUpSec = async () => sampleOf(await scrape(port), "kiseki_node_metadata_backup_timestamp_seconds") ?? 0;
  await until(async () => (await backedUpSec()) > writtenSec, "a metadata backup");
  await node.kill();
  rmSync(node.dataDir, { recursive: true });
  await site.etcd.replace(null);
  expect(await serveOnce(newDirectory(), [...site.as("a"), ...access], env)).toMatchObject(refused("is in use by newer or other metadata"));

  const [dataDir, out] = [newDirectory(), join(tempDirectory("cluster-"), "recovered.json")];
  const recover = ["cluster", "recover", ...site.as("a"), ...access, "--from-store", "--data-dir", dataDir, "--out", out];
  expect(await runOk(KISEKI, recover, { env })).toStartWith("kiseki: recovered 1 tenant, 1 namespace, 3 chunks\n");
  site.file = out;
  const recovered = await TestNode.start({ dataDir, args: [...site.as("a"), ...access], env });
  expect(await inMount(recovered.addr, credentials, SUMS)).toBe(sums);
  expect(await runOk(KISEKI, ["gc", "--data-dir", dataDir, "--take-store"])).toMatch(/freed 0 chunks .* of 3 chunks/);
});
