/** A shred in a bucket that keeps versions. Real buckets list and delete them in test/support/stores/s3-buckets.ts. */

import { afterEach, beforeEach, expect, test } from "bun:test";
import { newDirectory, refused, Site } from "../recovery/site.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, TestNode } from "../support/harness.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";
import { type BucketRequest, type BucketResponse, s3Error } from "../support/stores/memory-bucket.ts";
import { SCRIPTED_CHUNKS, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

afterEach(cleanUp);
beforeEach(declareFault);
Object.assign(process.env, SCRIPTED_KEYS);

const KEY = "site/_kiseki/te/tenant-t";
const DENIED = s3Error(403, "AccessDenied");
const BACKUPS = ["--metadata-backup-interval", "1s"];

/** Gives the tenant's object earlier versions, and lists one on each page. */
class Versions {
  former = ["3", "2", "null"];
  /** Whether the version "null" is listed as the latest too, as by SeaweedFS. */
  isNullLatest = false;
  /** The x-amz-version-id of current objects. */
  header: string | null = "4";
  /** The response to each kind of request, instead of its execution. */
  instead: { versions?: BucketResponse; versioning?: BucketResponse; versionId?: BucketResponse } = {};

  constructor(s3: ScriptedS3) {
    s3.rule = (request) => {
      const response = this.#respond(request) ?? s3.bucket.execute(request);
      return this.header === null || request.kind !== "get"
        ? response
        : { ...response, headers: { ...response.headers, "x-amz-version-id": this.header } };
    };
  }

  #respond({ query, keys }: BucketRequest): BucketResponse | undefined {
    if (query.has("versioning")) return this.instead.versioning ?? DENIED;
    if (query.has("versions")) return this.instead.versions ?? this.#page(Number(query.get("version-id-marker")));
    if (!query.has("versionId")) return undefined;
    if (this.instead.versionId === undefined && keys[0] === KEY) this.former = this.former.filter((id) => id !== query.get("versionId"));
    return this.instead.versionId ?? { status: 204 };
  }

  #page(at: number): BucketResponse {
    const all = [[KEY, "4", true], ...this.former.map((id) => [KEY, id, id === "null" && this.isNullLatest]), [`${KEY}2`, "1", false]];
    const [key, id, isLatest] = all[at];
    const next = `<IsTruncated>${at + 1 < all.length}</IsTruncated><NextKeyMarker>${key}</NextKeyMarker><NextVersionIdMarker>${at + 1}</NextVersionIdMarker>`;
    const version = `<Version><Key>${key}</Key><VersionId>${id}</VersionId><IsLatest>${isLatest}</IsLatest></Version>`;
    return { status: 200, body: `<ListVersionsResult>${next}${version}</ListVersionsResult>` };
  }
}

const versioning = (status: string): BucketResponse => ({
  status: 200,
  body: `<VersioningConfiguration>${status && `<Status>${status}</Status>`}</VersioningConfiguration>`,
});

/** Returns a function that shreds the tenant t at a node, once the store has its backup. */
async function shredderFor(s3: ScriptedS3, first: TestNode) {
  const credentials = await first.credentials("t");
  await connect(first.addr, identityIn(credentials));
  await until(() => s3.bucket.objects.has(KEY), "the metadata backup");
  return ({ addr }: TestNode) => run(KISEKI, ["tenant", "shred", "t", "--yes", "--data-addr", addr, "--credentials", credentials]);
}

test("[BACKUP-10] shred fails until the bucket shows that the keys' versions are gone, also after a restart", async () => {
  using s3 = new ScriptedS3();
  const versions = new Versions(s3);
  await using node = await TestNode.start({ args: [...s3.args, ...BACKUPS] });
  const shred = await shredderFor(s3, node);
  versions.instead = { versionId: DENIED };
  expect(await shred(node)).toMatchObject(refused("s3:DeleteObjectVersion"));
  await node.restart();
  const cases: [Versions["header"], Versions["instead"]][] = [
    ["4", { versionId: DENIED }],
    ["4", { versionId: { status: 204 } }],
    ["4", { versions: DENIED }],
    ["null", { versions: DENIED }],
    [null, { versionId: DENIED }],
    [null, { versions: DENIED, versioning: versioning("Suspended") }],
    [null, { versions: s3Error(500, "InternalError") }],
  ];
  for (const [header, instead] of cases) {
    Object.assign(versions, { header, instead });
    expect(await shred(node)).toMatchObject(refused(`earlier versions of ${KEY} may remain`));
  }
  versions.instead = {};
  expect([await shred(node), versions.former]).toMatchObject([{ status: 0 }, []]);
});

test("[BACKUP-10] the version from before versioning is deleted unless it is served, although it is listed as the latest", async () => {
  using s3 = new ScriptedS3();
  const versions = Object.assign(new Versions(s3), { isNullLatest: true, header: "null" });
  await using node = await TestNode.start({ args: [...s3.args, ...BACKUPS] });
  const shred = await shredderFor(s3, node);
  expect([await shred(node), versions.former]).toMatchObject([{ status: 0 }, ["null"]]);
  versions.header = "4";
  expect([await shred(node), versions.former]).toMatchObject([{ status: 0 }, []]);
});

test("[BACKUP-10] an object's only version is never deleted, even if the bucket calls the object missing", async () => {
  using s3 = new ScriptedS3();
  await using node = await TestNode.start({ args: [...s3.args, ...BACKUPS] });
  const shred = await shredderFor(s3, node);
  const body = `<ListVersionsResult><Version><Key>${KEY}</Key><VersionId>null</VersionId><IsLatest>true</IsLatest></Version></ListVersionsResult>`;
  let [isListed, deletions] = [false, 0];
  s3.rule = ({ query, kind, keys }) => {
    deletions += Number(query.has("versionId"));
    isListed ||= query.has("versions");
    if (query.has("versions")) return { status: 200, body };
    return isListed && kind === "get" && keys[0] === KEY ? s3Error(404, "NoSuchKey") : undefined;
  };
  expect([await shred(node), isListed, deletions]).toMatchObject([{ status: 0 }, true, 0]);
});

test("[BACKUP-10] a bucket without versioning needs no permission for versions", async () => {
  using s3 = new ScriptedS3();
  const versions = Object.assign(new Versions(s3), { header: null, instead: { versions: DENIED, versionId: DENIED } });
  await using node = await TestNode.start({ args: [...s3.args, ...BACKUPS] });
  const shred = await shredderFor(s3, node);
  expect(await shred(node)).toMatchObject({ status: 0 });
  // Some stores give every object an id, and keep no versions.
  Object.assign(versions, { header: "4", instead: { versions: s3Error(501, "NotImplemented"), versioning: versioning("") } });
  expect(await shred(node)).toMatchObject({ status: 0 });
});

test("[BACKUP-10] any node of a cluster finishes a shred", async () => {
  using s3 = new ScriptedS3();
  const versions = new Versions(s3);
  const site = await Site.create(["--replicas", "1", "--s3-endpoint", s3.endpoint], SCRIPTED_CHUNKS);
  await using owner = await site.start("a", newDirectory(), BACKUPS);
  const shred = await shredderFor(s3, owner);
  versions.instead = { versionId: DENIED };
  expect(await shred(owner)).toMatchObject(refused("may remain"));
  await using other = await site.start("b", newDirectory(), BACKUPS);
  expect(await shred(other)).toMatchObject(refused("may remain"));
  versions.instead = {};
  expect([await shred(other), versions.former]).toMatchObject([{ status: 0 }, []]);
});
