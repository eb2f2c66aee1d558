/** The S3 store on MinIO and SeaweedFS. The default run covers Ceph's radosgw. Needs micromamba. */
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { AwsClient } from "aws4fetch";
import { ObjectChunkStores } from "#node/chunks/placement/object-chunk-stores.ts";
import { S3Place } from "#node/chunks/s3/s3-place.ts";
import { chunkStoreConformance, codeOf } from "#node/chunks/testing/conformance.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { BUCKET, startMinio, startSeaweedfs } from "../support/stores/conda-s3.ts";
import { bucketClient, createBucket, type S3Server, s3BucketSuite } from "../support/stores/s3-buckets.ts";

const TIMEOUT_MS = 900_000;
setDefaultTimeout(TIMEOUT_MS);
afterAll(cleanUp);

describe.each([
  ["MinIO", startMinio],
  ["SeaweedFS", startSeaweedfs],
])("%s", (name, start) => {
  let server: S3Server;
  let environment: S3Server["environment"];
  beforeAll(async () => {
    server = await start();
    ({ environment } = server);
  });

  let stores = 0;
  chunkStoreConformance(name, () => {
    const place = new S3Place(bucketClient(server, BUCKET), `conformance/${stores++}`);
    return { open: () => new ObjectChunkStores(place, null).of("acme"), destroy: () => {} };
  });
  s3BucketSuite(name, () => server);

  test("a mount, gc and repeated backups work", async () => {
    const endpoint = ["--s3-endpoint", server.endpoint];
    await using node = await TestNode.start({ args: ["--chunks", `s3://${BUCKET}/site`, ...endpoint], env: environment });
    const kiseki = (...args: string[]) => runOk(KISEKI, [...args, "--data-dir", node.dataDir], { env: environment });
    const source = tempDirectory("source-");
    for (let i = 0; i < 40; i++) writeFileSync(join(source, `${i}`), randomBytes(i === 0 ? 9_000_000 : 100_000));
    for (const [command, newChunks] of [
      ["cp", 42],
      ["diff", 0],
    ] as const) {
      await using mount = await TestMount.mount(node);
      await runOk(command, ["-r", source, join(mount.path, "copy")]);
      await mount.unmount();
      const backup = await kiseki("backup", "--to", `s3://${BUCKET}/backups`, ...endpoint, "--keep", "1", "--json");
      expect(JSON.parse(backup)).toMatchObject({ damages: 0, chunks: 42, newChunks });
    }
    await node.stop();
    expect(await kiseki("gc", "--dry-run")).toMatch(/would free 0 chunks .* of 42 chunks/);
  });

  if (name === "MinIO")
    test("a bucket over its quota is full", async () => {
      const client = await createBucket(server, "limited");
      const admin = new AwsClient({
        accessKeyId: environment.AWS_ACCESS_KEY_ID,
        secretAccessKey: environment.AWS_SECRET_ACCESS_KEY,
        service: "s3",
      });
      const body = JSON.stringify({ quota: 1_000, size: 1_000, quotatype: "hard" });
      const headers = { "x-amz-content-sha256": Bun.SHA256.hash(body, "hex") };
      const set = await admin.fetch(`${server.endpoint}/minio/admin/v3/set-bucket-quota?bucket=limited`, { method: "PUT", body, headers });
      expect(set.status).toBe(200);
      expect(await codeOf(client.send({ method: "PUT", key: "k", body: new Uint8Array(2_000) }))).toBe("no_space");
    });
});
