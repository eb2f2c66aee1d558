/** A single node with an object store: a copy of it deletes none of its chunks, and it comes back from the store after the loss of its disk. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { join } from "node:path";
import { objectRecords } from "#node/chunks/objects/object-records.ts";
import { S3Place } from "#node/chunks/s3/s3-place.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { TestCeph } from "../support/stores/ceph.ts";
import { createBucket } from "../support/stores/s3-buckets.ts";
import { copyOf, inMount, newDirectory, refused, SUMS, serveOnce, untilStopped, writeFiles } from "./site.ts";

afterAll(cleanUp);

let ceph: TestCeph;
beforeAll(async () => {
  ceph = await TestCeph.start();
});

function placeOf(kind: string, prefix: string): [string, ...string[]] {
  const { S3_BUCKET, S3_ENDPOINT, CEPH_POOL, CEPH_CONF } = ceph.settings;
  if (kind === "s3") return [`s3://${S3_BUCKET}/${prefix}`, "--s3-endpoint", S3_ENDPOINT];
  return [`rados://${CEPH_POOL}/${prefix}`, "--ceph-conf", CEPH_CONF, "--ceph-user", "kiseki"];
}

test("[BACKUP-6] an older copy of a data directory is refused; with --restored it serves and deletes nothing, until it takes the store", async () => {
  const env = ceph.s3Environment;
  const chunks = ["--chunks", ...placeOf("s3", "copied")];
  await using node = await TestNode.start({ args: chunks, env });
  const credentials = await node.credentials("t");
  const older = await inMount(node.addr, credentials, `${writeFiles("f", 2)}; ${SUMS}`);
  await node.stop();
  const copy = copyOf(node.dataDir);
  await node.restart();
  const newer = await inMount(node.addr, credentials, `${writeFiles("g", 2)}; ${SUMS}`);

  expect(await serveOnce(copy, [], env)).toMatchObject(refused("is in use by newer or other metadata"));
  expect(await run(KISEKI, ["gc", "--data-dir", copy], { env })).toMatchObject(refused("nothing is deleted"));
  const onlyKeys = copyOf(copy);
  await runOk("find", [onlyKeys, "-mindepth", "1", "-maxdepth", "1", "!", "-name", "pki", "-exec", "rm", "-r", "{}", "+"]);
  expect(await serveOnce(onlyKeys, chunks, env)).toMatchObject(refused("is in use by newer or other metadata"));

  await using drill = await TestNode.start({ dataDir: copy, args: ["--restored", "--gc-grace", "0s"], env });
  expect(await inMount(drill.addr, credentials, `${SUMS}; rm f*`)).toBe(older);
  expect(await run(KISEKI, ["gc", "--data-addr", drill.addr, "--credentials", credentials])).toMatchObject(refused("--take-store"));
  expect(await inMount(node.addr, credentials, SUMS)).toBe(newer);

  expect(await runOk(KISEKI, ["gc", "--data-dir", copy, "--take-store"])).toContain("the chunk store is claimed");
  await untilStopped(node, "is in use by newer or other metadata");
});

test("in a versioned bucket, a record that is rewritten leaves no earlier version", async () => {
  const client = await createBucket({ endpoint: ceph.settings.S3_ENDPOINT, environment: ceph.s3Environment }, "versioned");
  const body = Buffer.from("<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>");
  await client.send({ method: "PUT", key: "", query: { versioning: "" }, body });
  const records = objectRecords(new S3Place(client, ""), "s3://versioned");
  for (const text of ["keys", "more keys", "tombstone"]) await records.put("tenant-t", Buffer.from(text));
  const { bytes } = await client.send({ method: "GET", key: "", query: { versions: "" } });
  expect(new TextDecoder().decode(bytes).match(/<Version>/g)).toHaveLength(1);
  expect(await records.get("tenant-t")).toEqual(new TextEncoder().encode("tombstone"));
});

test.each(["s3", "rados"])("the metadata backup in %s recovers a lost node with a replaced CA, with its chunks in place", async (kind) => {
  const env = ceph.s3Environment;
  const place = placeOf(kind, "lost");
  const port = await freePort();
  await using node = await TestNode.start({ args: ["--chunks", ...place, "--metadata-backup-interval", "1s", "--http", `${port}`], env });
  const credentials = await node.credentials("t");
  const formerCa = copyOf(join(node.dataDir, "pki"));
  const sums = await inMount(node.addr, credentials, `${writeFiles("f", 3)}; mkdir d; echo small > d/inline; ${SUMS}`);
  const writtenSec = Date.now() / 1_000;
  const backedUpSec = async () => sampleOf(await scrape(port), "kiseki_node_metadata_backup_timestamp_seconds") ?? 0;
  await until(async () => (await backedUpSec()) > writtenSec, "a metadata backup");
  await node.kill();
  await runOk(KISEKI, ["certificate", "replace-ca", "--data-dir", node.dataDir], { env });
  await runOk(KISEKI, ["tenant", "renew", "t", "--data-dir", node.dataDir, "--credentials", credentials]);
  const ca = copyOf(join(node.dataDir, "pki"));
  rmSync(node.dataDir, { recursive: true });

  const dataDir = newDirectory();
  const restore = (pki: string) => run(KISEKI, ["restore", "--in-place", "--from", ...place, "--ca", pki, "--data-dir", dataDir], { env });
  await using other = await TestNode.start();
  expect(await restore(join(other.dataDir, "pki"))).toMatchObject(refused("is corrupt or belongs to another cluster"));
  expect(await restore(formerCa)).toMatchObject(refused("belongs to another cluster or CA"));
  expect(await restore(ca)).toMatchObject({ status: 0, stdout: expect.stringContaining("tenant t: 1 namespace as of 2") });
  expect(await runOk(KISEKI, ["gc", "--data-dir", dataDir, "--take-store"], { env })).toMatch(/freed 0 chunks .* of 3 chunks/);
  await using restored = await TestNode.start({ dataDir, env });
  expect(await inMount(restored.addr, credentials, SUMS)).toBe(sums);
  await runOk(KISEKI, ["gc", "--data-addr", restored.addr, "--credentials", credentials]);
});
