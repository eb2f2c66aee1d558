/** Tests of bucket features that every S3 server must pass: a missing bucket, versioning, long listings. */
import { describe, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { MIB } from "#common/protocol/limits.ts";
import { objectRecords } from "#node/chunks/objects/object-records.ts";
import { ObjectChunkStores } from "#node/chunks/placement/object-chunk-stores.ts";
import { S3Client } from "#node/chunks/s3/s3-client.ts";
import { S3Credentials } from "#node/chunks/s3/s3-credentials.ts";
import { listObjects } from "#node/chunks/s3/s3-list.ts";
import { S3Objects } from "#node/chunks/s3/s3-objects.ts";
import { S3Place } from "#node/chunks/s3/s3-place.ts";
import { codeOf } from "#node/chunks/testing/conformance.ts";

export interface S3Server {
  readonly endpoint: string;
  readonly environment: { AWS_ACCESS_KEY_ID: string; AWS_SECRET_ACCESS_KEY: string };
}

const NAME = "ab".repeat(32);
const VERSIONING = "<VersioningConfiguration><Status>Enabled</Status></VersioningConfiguration>";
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
      const objects = new S3Objects(bucketClient(server(), "absent"), "t/");
      for (const request of [() => objects.stat(NAME), () => objects.get(NAME, 0, 1), () => objects.list(0)])
        expect(await request().then(() => "done", String)).toContain("there is no such bucket");
    });

    test("replacing an object in a versioned bucket leaves one version, and erasing it none", async () => {
      const client = await createBucket(server(), "versioned.with.dots");
      const body = Buffer.from(VERSIONING);
      await client.send({ method: "PUT", key: "", query: { versioning: "" }, body });
      const objects = new S3Objects(client, "t/");
      await objects.put(NAME, Buffer.from("earlier"), NO_TRAILER);
      for (let i = 0; i < 3; i++) await objects.replace(NAME, Buffer.from("content"));
      const { bytes } = await client.send({ method: "GET", key: "", query: { versions: "" } });
      expect(
        Buffer.from(bytes)
          .toString()
          .match(/<Version>/g),
      ).toHaveLength(1);
      expect(Buffer.from((await objects.get(NAME, 0, 7))?.bytes ?? []).toString()).toBe("content");
      await objects.put(NAME, Buffer.from("repeated"), NO_TRAILER);
      for (let i = 0; i < 2; i++) await objects.erase(NAME);
      // Another process deletes a metadata copy than the one that wrote it.
      const records = () => objectRecords(new S3Place(client, ""), "s3://versioned");
      const [writer, deleter] = [records(), records()];
      await writer.put("copy-0", Buffer.from("metadata"));
      expect(await deleter.has("copy-0")).toBe(true);
      await deleter.delete("copy-0");
      const left = await client.send({ method: "GET", key: "", query: { versions: "" } });
      expect(Buffer.from(left.bytes).toString()).not.toMatch(/<Version>|<DeleteMarker>/);
    });

    test("[BACKUP-10] the versions from before, during and after versioning are erased, and other objects keep theirs", async () => {
      const client = await createBucket(server(), "shredded");
      const objects = new S3Objects(client, "t/");
      const put = async (content: string): Promise<void> => {
        for (const name of ["tenant-a", "tenant-ab"]) await objects.put(name, Buffer.from(content), NO_TRAILER);
      };
      const erase = async (): Promise<number | undefined> => {
        await objects.eraseFormer("tenant-a", async () => undefined);
        const { bytes } = await client.send({ method: "GET", key: "", query: { versions: "" } });
        return Buffer.from(bytes)
          .toString()
          .match(/<Version>/g)?.length;
      };
      await put("before");
      expect(await erase()).toBe(1 + 1);
      await client.send({ method: "PUT", key: "", query: { versioning: "" }, body: Buffer.from(VERSIONING) });
      for (const content of ["first", "second"]) await put(content);
      expect(await erase()).toBe(1 + 3);
      await client.send({
        method: "PUT",
        key: "",
        query: { versioning: "" },
        body: Buffer.from(VERSIONING.replace("Enabled", "Suspended")),
      });
      await put("after");
      expect(await erase()).toBe(1 + 3);
      expect(Buffer.from((await objects.get("tenant-a", 0, 9))?.bytes ?? []).toString()).toBe("after");
      await client.send({ method: "PUT", key: "", query: { versioning: "" }, body: Buffer.from(VERSIONING) });
      await objects.delete("tenant-a");
      expect(await erase()).toBe(0 + 3);
    });

    test("one request deletes several objects, and a versioned bucket keeps their versions", async () => {
      const client = await createBucket(server(), "batches");
      const body = Buffer.from(VERSIONING);
      await client.send({ method: "PUT", key: "", query: { versioning: "" }, body });
      const objects = new S3Objects(client, "t/");
      const names = [NAME, `${NAME}-1`];
      for (const name of names) await objects.put(name, Buffer.from("content"), NO_TRAILER);
      expect(await objects.deleteBatch(names, { begin: () => true, ended: () => undefined })).toEqual({
        deleted: new Set(names),
        lateMs: new Map(),
      });
      expect((await objects.list(0xab)).objects).toEqual([]);
      const versions = Buffer.from((await client.send({ method: "GET", key: "", query: { versions: "" } })).bytes).toString();
      expect([versions.match(/<Version>/g)?.length, versions.match(/<DeleteMarker>/g)?.length]).toEqual([2, 2]);
    });

    test("[GRANT-6] in a bucket with Object Lock, a chunk is stored once, deleted and stored again", async () => {
      const client = bucketClient(server(), "locked");
      await client.send({ method: "PUT", key: "", headers: { "x-amz-bucket-object-lock-enabled": "true" } });
      const retention = "<Rule><DefaultRetention><Mode>GOVERNANCE</Mode><Days>1</Days></DefaultRetention></Rule>";
      const body = Buffer.from(
        `<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled>${retention}</ObjectLockConfiguration>`,
      );
      const headers = { "content-md5": Bun.MD5.hash(body, "base64") };
      await client.send({ method: "PUT", key: "", query: { "object-lock": "" }, headers, body });
      const place = new S3Place(client, "");
      const [id, content] = [Uint8Array.fromHex(NAME), randomBytes(MIB)];
      // Each by a node that has not seen the chunk. A store may refuse these uploads before it has read them.
      const put = (bytes: Uint8Array) => new ObjectChunkStores(place, null).of("t").put(id, bytes);
      for (let round = 0; round < 2; round++) {
        expect([await put(content), await put(content)]).toEqual([{ existed: false }, { existed: true }]);
        expect(await codeOf(put(randomBytes(MIB)))).toBe("exists");
        const objects = place.objects("t");
        expect(content.equals((await objects.get(NAME, 0, MIB))?.bytes ?? NO_TRAILER)).toBeTrue();
        await objects.delete(NAME);
        expect(await objects.stat(NAME)).toBeNull();
      }
    });

    test("[GRANT-6] once a bucket has versions, a node no longer relies on an earlier proof of conditional writes", async () => {
      const client = await createBucket(server(), "versioned-later");
      const store = () => new ObjectChunkStores(place, null).of("t");
      const place = new S3Place(client, "");
      expect(await store().hasExclusiveCreate()).toBeTrue();
      await client.send({ method: "PUT", key: "", query: { versioning: "" }, body: Buffer.from(VERSIONING) });
      const id = Uint8Array.fromHex(NAME);
      expect([await codeOf(store().put(id, randomBytes(100))), await codeOf(store().put(id, randomBytes(100)))]).toEqual([
        "done",
        "exists",
      ]);
    });

    test("a listing that is long enough to be compressed is complete", async () => {
      const client = await createBucket(server(), "listed");
      const keys = Array.from({ length: 30 }, (_, i) => `t/${1_000 + i}`);
      await Promise.all(keys.map((key) => client.send({ method: "PUT", key, body: Buffer.from("x") })));
      expect((await Array.fromAsync(listObjects(client, "t/"))).map(({ key }) => key)).toEqual(keys);
    });
  });
}
