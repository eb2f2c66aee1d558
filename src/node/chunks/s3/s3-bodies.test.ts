import { expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { CHUNK_MAX_BYTES } from "#common/protocol/limits.ts";
import { withSpare } from "#common/transport/buffer-pool.ts";
import { inPieces, receive } from "./s3-bodies.ts";
import { S3Client } from "./s3-client.ts";
import { S3Credentials } from "./s3-credentials.ts";
import { S3Http } from "./s3-http.ts";

const body = randomBytes(CHUNK_MAX_BYTES + 7);

test("a chunk is sent in pieces, with its length, and whole again after its connection has broken", async () => {
  const received: unknown[] = [];
  await using store = Bun.serve({
    hostname: "127.0.0.1",
    port: 0,
    async fetch(request) {
      const bytes = await request.bytes().catch(() => null);
      if (bytes !== null)
        received.push([request.headers.get("content-length"), request.headers.get("transfer-encoding"), body.equals(bytes)]);
      return new Response();
    },
  });
  let connections = 0;
  const relay = createServer((near) => {
    const far = connect(store.port, "127.0.0.1").on("error", () => {});
    near.on("error", () => {}).on("close", () => far.destroy());
    near.pipe(far).pipe(near);
    if (++connections === 1) near.on("data", () => near.bytesRead > body.length / 4 && near.resetAndDestroy());
  });
  await new Promise<void>((resolve) => relay.listen(0, "127.0.0.1", resolve));
  const bucket = { bucket: "b", endpoint: `http://127.0.0.1:${(relay.address() as AddressInfo).port}`, region: "us-east-1" };
  const client = new S3Client(bucket, new S3Credentials(null, { AWS_ACCESS_KEY_ID: "key", AWS_SECRET_ACCESS_KEY: "secret" }));
  expect(await client.send({ method: "PUT", key: "k", body })).toMatchObject({ status: 200, isRepeated: true });
  relay.close();
  await store.stop(true);
  expect(received).toEqual([[String(body.length), null, true]]);
  expect(await Array.fromAsync(inPieces(body, () => false))).toHaveLength(17);
});

test("a large range is received into a pooled buffer", async () => {
  await using store = Bun.serve({ hostname: "127.0.0.1", port: 0, fetch: () => new Response(body, { status: 206 }) });
  const bytes = await receive(await fetch(store.url));
  expect([body.equals(bytes), withSpare(bytes, 0) !== null]).toEqual([true, true]);
});

test.each(["a timeout", "an early refusal"])("after %s, no byte of a body's reused memory is sent", async (end) => {
  // The sockets' buffers take a part of it.
  const memory = Buffer.alloc(16 * CHUNK_MAX_BYTES, "a");
  const accepted = Promise.withResolvers<Socket>();
  const store = createServer({ pauseOnConnect: true }, accepted.resolve);
  await new Promise<void>((resolve) => store.listen(0, "127.0.0.1", resolve));
  const url = new URL(`http://127.0.0.1:${(store.address() as AddressInfo).port}/k`);
  const request = { method: "PUT", url, headers: new Headers(), body: memory, isRepeated: false };
  const exchange = new S3Http("s3://b").exchange(request, { endMs: performance.now() + 300 }).catch(() => null);
  const socket = (await accepted.promise).on("error", () => {});
  const closed = new Promise((resolve) => socket.on("close", resolve));
  if (end === "an early refusal") socket.write("HTTP/1.1 403 Forbidden\r\ncontent-length: 0\r\n\r\n");
  await exchange;
  memory.fill(0);
  let hasZeros = false;
  socket.on("data", (bytes: Buffer) => (hasZeros ||= bytes.includes(0))).resume();
  await closed;
  store.close();
  expect(hasZeros).toBeFalse();
});
