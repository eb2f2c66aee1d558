/** How many requests a node sends to a real S3 server, and how many of them at once. */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";

setDefaultTimeout(120_000);

let s3: TestS3;
beforeAll(async () => {
  s3 = await TestS3.start();
}, S3_START_MS);
afterAll(cleanUp);

test("the chunks of a stream are uploaded concurrently, each of them once", async () => {
  await using node = await TestNode.start({ args: s3.args("stream"), env: s3.environment });
  await using mount = await TestMount.mount(node);
  s3.meter.reset();
  const held = s3.meter.hold(3, "put");
  await runOk("dd", ["if=/dev/urandom", `of=${mount.path}/file`, "bs=1M", "count=12", "conv=fsync"]);
  expect([await held, s3.meter.mostInFlight("put"), s3.meter.count("put")]).toEqual([3, 3, 3]);
  expect(Math.round(s3.meter.bytes("put") / 2 ** 20)).toBe(12);
});
