/** How many chunks a stream keeps in flight at a real S3 server, and what that costs the mount in memory. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";

let s3: TestS3;
let node: TestNode;
beforeAll(async () => {
  s3 = await TestS3.start();
  node = await TestNode.start({ args: s3.args("streams"), env: s3.environment });
}, S3_START_MS);
afterAll(cleanUp);

function anonymousMib({ pid }: TestMount): number {
  return Number(/^RssAnon:\s+(\d+) kB$/m.exec(readFileSync(`/proc/${pid}/status`, "utf8"))?.[1]) / 1024;
}

test.each([
  ["cache_l1_max=256M", 15],
  ["cache_l1_max=1G,transfer_workers=1", 32],
  ["cache_l1_max=1G,transfer_workers=8", 32],
])("with %s, a written stream has %d chunks in flight, and their buffers are freed afterwards", async (options, chunks) => {
  await using mount = await TestMount.mount(node, { args: ["-o", options] });
  s3.meter.reset();
  let busyMib = 0;
  const held = s3.meter.hold(chunks, "put").finally(() => {
    busyMib = anonymousMib(mount);
  });
  await runOk("dd", ["if=/dev/urandom", `of=${mount.path}/${options}`, "bs=4M", "iflag=fullblock", `count=${chunks}`, "conv=fsync"]);
  expect(await held).toBe(chunks);
  // Eight buffers stay, and L1 keeps the plaintext's pages.
  if (chunks > 16) await until(() => anonymousMib(mount) < busyMib - 2 * (chunks - 8), "the mount to free its buffers");
});
