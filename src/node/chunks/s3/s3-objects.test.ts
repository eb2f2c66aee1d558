/** Stores that refuse deletions for a while, or have no conditional writes. */
import { expect, test } from "bun:test";
import { ObjectChunkStore } from "../objects/object-chunk-store.ts";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";
import { S3Objects } from "./s3-objects.ts";

function storeAt(port: number | undefined): ObjectChunkStore {
  const credentials = new S3Credentials(null, { AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" });
  const client = new S3Client({ bucket: "b", endpoint: `http://127.0.0.1:${port}`, region: "us-east-1" }, credentials);
  return new ObjectChunkStore(new S3Objects(client, "t/"), { promised: { bytes: 0 }, space: () => ({ totalBytes: 0, freeBytes: 0 }) });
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
      const response = new Response(method === "PUT" ? null : "<Error><Code>NoSuchKey</Code></Error>", {
        status: method !== "PUT" ? 404 : headers.has("if-none-match") ? status : 200,
      });
      if (!url.includes("_probe")) requests.push(`${method} ${response.status}`);
      return response;
    },
  });
  const store = storeAt(server.port);
  expect(await store.put(new Uint8Array(32), new Uint8Array(100))).toEqual({ existed: false });
  expect(requests).toEqual(["GET 404", "PUT 200"]);
  expect(await store.hasExclusiveCreate()).toBeFalse();
});

/** A server whose DeleteObjects responds with `respond`. Its deletions are listed by the first byte of each id. */
function deletingServer(respond: (keys: string[], attempt: number) => Response) {
  const firstByte = (key: string): number => Number.parseInt(key.slice(-64, -62), 16);
  const seen = { batches: [] as number[][], singles: [] as number[] };
  const server = Bun.serve({
    port: 0,
    hostname: "127.0.0.1",
    fetch: async (request) => {
      if (request.method === "DELETE") seen.singles.push(firstByte(request.url));
      if (request.method === "GET") return new Response("x", { headers: { "last-modified": new Date(0).toUTCString() } });
      if (request.method !== "POST") return new Response(null, { status: 204 });
      const body = await request.text();
      if (request.headers.get("content-md5") !== Bun.MD5.hash(body, "base64")) return new Response(null, { status: 400 });
      const keys = [...body.matchAll(/<Key>(.*?)<\/Key>/g)].map(([, key]) => key);
      return respond(keys, seen.batches.push(keys.map(firstByte)));
    },
  });
  return { seen, store: storeAt(server.port), [Symbol.dispose]: () => void server.stop(true) };
}

const BATCH = [1, 2, 3].map((byte) => ({ id: new Uint8Array(32).fill(byte), touchedMs: 0 }));

function deleteResult(deleted: readonly string[], rest = ""): Response {
  return new Response(`<DeleteResult>${deleted.map((key) => `<Deleted><Key>${key}</Key></Deleted>`).join("")}${rest}</DeleteResult>`);
}

test("an object that DeleteObjects reports an error for, or omits, is deleted singly, and slows the deletions down", async () => {
  using s3 = deletingServer(([first, second]) => deleteResult([first], `<Error><Key>${second}</Key><Code>InternalError</Code></Error>`));
  expect(await s3.store.deleteBatch(BATCH, () => false)).toBe(3);
  expect([s3.seen.batches, s3.seen.singles.sort(), s3.store.deletionsAtOnce]).toEqual([[[1, 2, 3]], [2, 3], 16]);
});

test.each([200, 400, 403, 405, 501])("a store that responds to DeleteObjects with an empty %d gets single requests", async (status) => {
  using s3 = deletingServer(() => new Response(null, { status }));
  for (let round = 0; round < 2; round++) expect(await s3.store.deleteBatch(BATCH, () => false)).toBe(3);
  expect([s3.seen.batches.length, s3.seen.singles.length, s3.store.deletionsAtOnce]).toEqual([1, 6, 32]);
});

test("a batch that the store has delayed is repeated without a chunk that is needed again", async () => {
  using s3 = deletingServer((keys, attempt) => (attempt === 1 ? new Response(null, { status: 500 }) : deleteResult(keys)));
  expect(await s3.store.deleteBatch(BATCH, (id) => id[0] === 2 && s3.seen.batches.length > 0)).toBe(2);
  expect(s3.seen).toEqual({
    batches: [
      [1, 2, 3],
      [1, 3],
    ],
    singles: [],
  });
});
