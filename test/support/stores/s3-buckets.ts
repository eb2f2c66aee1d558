/** Tests of bucket features that every S3 server must pass: a missing bucket, versioning, long listings. */
import { describe, expect, test } from "bun:test";
import { S3Client } from "../../../src/node/chunks/s3/s3-client.ts";
import { S3Credentials } from "../../../src/node/chunks/s3/s3-credentials.ts";
import { listObjects } from "../../../src/node/chunks/s3/s3-list.ts";
import { S3Objects } from "../../../src/node/chunks/s3/s3-objects.ts";

export interface S3Server {
  readonly endpoint: string;
  readonly environment: { AWS_ACCESS_KEY_ID: string; AWS_SECRET_ACCESS_KEY: string };
}

const NAME = "ab".repeat(32);
const NO_TRAILER = new Uint8Array(0);

export function bucketClient({ endpoint, environment }: S3Server, bucket: string): S3Client {
  return new S3Client({ bucket, endpoint, region: "us-east-1" }, new S3Credentials(null, environment));
}

export async function createBucket(server: S3Server, bucket: string): Promise<S3Client> {
  const client = bucketClient(server, bucket);
  await client.send({ method: "PUT", key: "" });
  return client;
}

export function s3BucketSuite(name: string, server: () => S3Server): void {
  describe(`buckets of ${name}`, () => {
    test("a missing bucket is an error of the store, not a missing chunk", async () => {
      const objects = new S3Objects(bucketClient(server(), "absent"), "absent", "t/");
      for (const request of [() => objects.stat(NAME), () => objects.get(NAME, 0, 1), () => objects.list(0)])
        expect(await request().then(() => "done", String)).toContain("there is no such bucket");
    });

    test("touching a chunk in a versioned bucket leaves one version", async () => {
      const client = await createBucket(server(), "versioned.with.dots");
      const body = Buffer.from("<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>");
      await client.send({ method: "PUT", key: "", query: { versioning: "" }, body });
      const objects = new S3Objects(client, "versioned.with.dots", "t/");
      await objects.put(NAME, Buffer.from("content"), NO_TRAILER);
      for (let i = 0; i < 3; i++) expect([(await objects.stat(NAME))?.bytes, await objects.touch(NAME)]).toEqual([7, true]);
      const { bytes } = await client.send({ method: "GET", key: "", query: { versions: "" } });
      expect(
        Buffer.from(bytes)
          .toString()
          .match(/<Version>/g),
      ).toHaveLength(1);
      expect(Buffer.from((await objects.get(NAME, 0, 7))?.bytes ?? []).toString()).toBe("content");
    });

    test("one request deletes several objects, and a versioned bucket keeps their versions", async () => {
      const client = await createBucket(server(), "batches");
      const body = Buffer.from("<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>");
      await client.send({ method: "PUT", key: "", query: { versioning: "" }, body });
      const objects = new S3Objects(client, "batches", "t/");
      const names = [NAME, `${NAME}-1`];
      for (const name of names) await objects.put(name, Buffer.from("content"), NO_TRAILER);
      expect(await objects.deleteBatch(names, () => true)).toEqual({ deleted: new Set(names), isOver: true });
      expect((await objects.list(0xab)).objects).toEqual([]);
      const versions = Buffer.from((await client.send({ method: "GET", key: "", query: { versions: "" } })).bytes).toString();
      expect([versions.match(/<Version>/g)?.length, versions.match(/<DeleteMarker>/g)?.length]).toEqual([2, 2]);
    });

    test("a listing that is long enough to be compressed is complete", async () => {
      const client = await createBucket(server(), "listed");
      const keys = Array.from({ length: 30 }, (_, i) => `t/${1_000 + i}`);
      await Promise.all(keys.map((key) => client.send({ method: "PUT", key, body: Buffer.from("x") })));
      expect((await Array.fromAsync(listObjects(client, "t/"))).map(({ key }) => key)).toEqual(keys);
    });
  });
}
