/** Stores that refuse deletions for a while, or have no conditional writes. */
import { expect, test } from "bun:test";
import { ObjectChunkStore } from "../objects/object-chunk-store.ts";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";
import { S3Objects } from "./s3-objects.ts";

function storeAt(port: number | undefined): ObjectChunkStore {
  const credentials = new S3Credentials(null, { AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" });
  const client = new S3Client({ bucket: "b", endpoint: `http://127.0.0.1:${port}`, region: "us-east-1" }, credentials);
  return new ObjectChunkStore(new S3Objects(client, "b", "t/"), { promised: { bytes: 0 }, space: () => ({ totalBytes: 0, freeBytes: 0 }) });
}

test("a deletion that the store has delayed is cancelled if the chunk is needed again", async () => {
  let deletions = 0;
  using server = Bun.serve({
    port: 0,
    hostname: "127.0.0.1",
    fetch: ({ method }) => {
      if (method !== "DELETE") return new Response(null, { headers: { "last-modified": new Date().toUTCString() } });
      deletions++;
      return new Response(null, { status: 500 });
    },
  });
  const store = storeAt(server.port);
  expect(await store.delete(new Uint8Array(32), () => deletions > 0)).toBe(false);
  expect(deletions).toBe(1);
});

test.each([
  ["ignores", 200],
  ["rejects", 501],
])("[GRANT-6] a store that %s conditional writes is asked before each upload, and has no exclusive creation", async (_, status) => {
  const requests: string[] = [];
  using server = Bun.serve({
    port: 0,
    hostname: "127.0.0.1",
    fetch: ({ method, headers, url }) => {
      const response = new Response(null, { status: method !== "PUT" ? 404 : headers.has("if-none-match") ? status : 200 });
      if (!url.includes("_probe")) requests.push(`${method} ${response.status}`);
      return response;
    },
  });
  const store = storeAt(server.port);
  expect(await store.put(new Uint8Array(32), new Uint8Array(100))).toEqual({ existed: false });
  expect(requests).toEqual(["GET 404", "PUT 200"]);
  expect(await store.hasExclusiveCreate()).toBeFalse();
});
