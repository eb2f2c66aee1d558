import { expect, test } from "bun:test";
import { openPlace, withClusterAccess } from "./place.ts";

test.each(["https://user:secret@127.0.0.1/bucket", "rados://pool/backups", "S3://bucket/prefix"])(
  "%s is not taken for a directory",
  async (url) => {
    await expect(openPlace("--to", url, {})).rejects.toMatchObject({
      exitStatus: 2,
      message: "--to: expected a directory, or s3://BUCKET/PREFIX",
    });
  },
);

test("a path with a colon is a directory", async () => {
  expect((await openPlace("--to", "/backups/a://b", {})).name).toBe("/backups/a:/b");
});

const CLUSTER = { endpoint: "http://s3.test", region: "north", credentials: "/keys", insecure: true };
const INHERITED = { s3Endpoint: "http://s3.test", s3Region: "north", s3Credentials: "/keys", insecureStore: true };

test.each([
  [{}, {}, INHERITED],
  [{ s3Credentials: "/own", s3Region: "south" }, {}, { ...INHERITED, s3Credentials: "/own", s3Region: "south" }],
  [{}, { AWS_ACCESS_KEY_ID: "own", AWS_REGION: "south" }, { ...INHERITED, s3Credentials: undefined, s3Region: "south" }],
  [{ s3Endpoint: "http://s3.test:80/" }, {}, { ...INHERITED, s3Endpoint: "http://s3.test:80/" }],
  [{ s3Endpoint: "http://other.test" }, {}, { s3Endpoint: "http://other.test" }],
  [{}, { AWS_ENDPOINT_URL: "http://other.test" }, {}],
])("the cluster's S3 settings yield to the options %j and the variables %j", (given, env, expected) => {
  expect(withClusterAccess(given, CLUSTER, env)).toEqual(expected);
});
