/** What the client makes of the responses of a store or gateway on a bad day. */
import { expect, test } from "bun:test";
import { createServer } from "node:net";
import { S3Store } from "#node/recovery/backup/s3-store.ts";
import { type BucketResponse, s3Error } from "#test/support/stores/memory-bucket.ts";
import { bucketClient } from "#test/support/stores/s3-buckets.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "#test/support/stores/scripted-s3.ts";
import { ANY_TIME_MS } from "../chunk-names.ts";
import { S3Objects } from "./s3-objects.ts";

const NAME = "ab".repeat(32);
const BODY = Buffer.from("content");
const NO_TRAILER = new Uint8Array(0);

const clientAt = (endpoint: string) => bucketClient({ endpoint, environment: SCRIPTED_KEYS }, "b");
const objectsAt = (endpoint: string) => new S3Objects(clientAt(endpoint), "t/");
const contentIn = ({ bucket }: ScriptedS3) => bucket.objects.get(`t/ab/${NAME}`)?.bytes.toString();

const TRANSIENT: [string, BucketResponse][] = [
  ["a conflict", s3Error(409, "ConditionalRequestConflict")],
  ["OperationAborted", s3Error(409, "OperationAborted")],
  ["throttling with status 400", s3Error(400, "ThrottlingException")],
  ["the key service's throttling", s3Error(400, "KMS.ThrottlingException")],
  ["an empty 404", { status: 404 }],
  ["200 with an error", s3Error(200, "InternalError")],
  ["200 with a proxy's page", { status: 200, body: "<html>maintenance</html>" }],
  ["200 without the usual ETag", { status: 200 }],
];

test.each(TRANSIENT)("an upload and a read that get %s are repeated", async (_, response) => {
  using s3 = new ScriptedS3();
  const objects = objectsAt(s3.endpoint);
  const once = <T>(request: () => Promise<T>): Promise<T> => {
    void s3.delayNext(({ keys }) => keys[0].endsWith(NAME), response);
    return request();
  };
  expect([await once(() => objects.create(NAME, BODY, NO_TRAILER)), contentIn(s3)]).toEqual([true, "content"]);
  expect(await once(() => objects.stat(NAME))).toMatchObject({ bytes: BODY.length });
  expect(await once(() => objects.get(NAME, 0, 100))).toMatchObject({ totalBytes: BODY.length });
});

test("a 404 without a body is an error, and not a missing object", async () => {
  using s3 = new ScriptedS3();
  s3.rule = () => ({ status: 404 });
  const [objects, backup] = [objectsAt(s3.endpoint), new S3Store(clientAt(s3.endpoint), "")];
  for (const request of [() => objects.stat(NAME), () => objects.get(NAME, 0, 1), () => objects.delete(NAME), () => backup.get("a")])
    expect(await request().then(() => "done", String)).toContain("404 without an S3 error");
});

test("an object that looks like an error is content", async () => {
  using s3 = new ScriptedS3();
  const [backup, content] = [new S3Store(clientAt(s3.endpoint), ""), Buffer.from(s3Error(500, "InternalError").body ?? "")];
  await backup.put("a", content);
  expect(content.equals((await backup.get("a")) ?? NO_TRAILER)).toBeTrue();
});

test.each([0, 1])("a record's write that executes late does not undo a later one, after %d earlier writes", async (earlier) => {
  using s3 = new ScriptedS3();
  const objects = objectsAt(s3.endpoint);
  if (earlier > 0) await objects.replace(NAME, BODY);
  const late = s3.delayNext(({ body }) => body.toString() === "keys", { status: 504 });
  for (const text of ["keys", "tombstone"]) await objects.replace(NAME, Buffer.from(text));
  (await late)();
  expect(contentIn(s3)).toBe("tombstone");
});

test.each([400, 412, 501])("a store that refuses every If-Match with %d still gets its records replaced", async (status) => {
  using s3 = new ScriptedS3();
  s3.rule = ({ headers }) => (headers.has("if-match") ? { status } : undefined);
  const objects = objectsAt(s3.endpoint);
  for (const text of ["first", "second"]) await objects.replace(NAME, Buffer.from(text));
  expect(contentIn(s3)).toBe("second");
});

test("a deletion whose connection breaks is reported, also if an idle connection was at hand", async () => {
  let deletions = 0;
  const server = createServer((socket) =>
    socket
      .on("error", () => undefined)
      .on("data", (data) => {
        if (data.includes("DELETE") && deletions++ === 0) socket.destroy();
        else socket.write("HTTP/1.1 204 No Content\r\n\r\n");
      }),
  );
  await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
  const client = clientAt(`http://127.0.0.1:${(server.address() as { port: number }).port}`);
  await client.send({ method: "GET", key: "k" });
  const ends: number[] = [];
  await new S3Objects(client, "t/").delete(NAME, { begin: () => true, ended: (lateMs) => void ends.push(lateMs) });
  server.close();
  expect(ends).toEqual([ANY_TIME_MS, 0]);
});

test("a throttled write of a record keeps its condition", async () => {
  using s3 = new ScriptedS3();
  const objects = objectsAt(s3.endpoint);
  await objects.replace(NAME, BODY);
  void s3.delayNext(({ headers }) => headers.has("if-match"), s3Error(400, "Throttling"));
  await objects.replace(NAME, Buffer.from("second"));
  const writes = s3.requests.filter(({ body }) => body.toString() === "second");
  expect(writes.map(({ headers }) => headers.has("if-match"))).toEqual([true, true]);
});
