/** Checkpoints on a real S3 server: the requests that they keep in flight, and the bytes that they store. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { writeFileSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";
import { py } from "../support/posix/posix.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";

let s3: TestS3;
let node: TestNode;
let writer: TestMount;
let reader: TestMount;
beforeAll(async () => {
  s3 = await TestS3.start();
  node = await TestNode.start({ args: [...s3.args("checkpoints"), "--chunk-servers", "0"], env: s3.environment });
  writer = await TestMount.mount(node, { args: ["-o", "cache_l1_max=256M"] });
  reader = await TestMount.mount(node);
}, S3_START_MS);
afterAll(cleanUp);

function sourceOf(bytes: number): string {
  const path = join(tempDirectory("source-"), "source");
  writeFileSync(path, randomBytes(bytes));
  return path;
}

/** Counts only the first request for each chunk, so neither an upload after a lookup nor a repeated one. */
function uploadedBytes(): number {
  const firsts = new Map(s3.meter.requests.toReversed().map((request) => [request.path, request]));
  return firsts.values().reduce((sum, { kind, sentBytes }) => sum + (kind === "put" ? sentBytes : 0), 0);
}

/** Runs a script that stores `data` as the files `name.*`. The store responds only once `heldMib` are in flight. */
async function expectSaved(name: string, bytes: number, heldMib: number, script: string): Promise<void> {
  const { meter } = s3;
  const source = sourceOf(bytes);
  meter.reset();
  const held = meter.hold(Number.POSITIVE_INFINITY, "put").then(uploadedBytes);
  const prelude = "import mmap, os, sys; name, data = sys.argv[1], open(sys.argv[2], 'rb').read()";
  await Promise.all([
    runOk("python3", ["-c", `${prelude}\n${script}`, join(writer.path, name), source]),
    until(() => uploadedBytes() >= heldMib * MIB, "the uploads").then(() => meter.release()),
  ]);
  expect(await held).toBeGreaterThanOrEqual(heldMib * MIB);
  expect(uploadedBytes() / bytes).toBeWithin(0.99, 1.01);
  await runOk("sh", ["-c", 'cat "$0".* | cmp - "$1"', join(reader.path, name), source]);
}

test.each([
  [8, 8],
  [8, 1],
])("%d ranks that write %d files in step have most of the journal in flight, without lookups", async (ranks, files) => {
  const [steps, stepBytes] = [9, 1_000_000];
  const script = py`
    fds = [os.open(f"{name}.{rank % ${files}}", os.O_WRONLY | os.O_CREAT) for rank in range(${ranks})]
    for step in range(${steps}):
        for rank, fd in enumerate(fds):
            at = (rank * ${steps} + step) * ${stepBytes}
            os.pwrite(fd, data[at : at + ${stepBytes}], at % (len(data) // ${files}))
    for fd in fds: os.fsync(fd)
  `;
  await expectSaved(`ranks${files}`, ranks * steps * stepBytes, 48, script);
});

test.each(["O_WRONLY", "O_RDWR"])("[WRITE-7] all of an extending O_DIRECT write with %s is in flight at once", async (access) => {
  const script = py`
    memory = mmap.mmap(-1, len(data)); memory[:] = data
    assert os.write(os.open(name + ".0", os.${access} | os.O_CREAT | os.O_DIRECT), memory) == len(data)
  `;
  await expectSaved(access, 16 * MIB, 16, script);
});

test("after one refused upload, a restarted node looks duplicates up instead of uploading them", async () => {
  const source = sourceOf(12 * MIB);
  const copy = (name: string) => runOk("dd", [`if=${source}`, `of=${writer.path}/${name}`, "bs=4M", "oflag=dsync"]);
  await copy("first");
  await node.stop();
  await node.restart();
  s3.meter.reset();
  await copy("second");
  expect(new Set(s3.meter.requests.filter(({ kind }) => kind === "put").map(({ path }) => path)).size).toBe(1);
  await runOk("cmp", [source, join(reader.path, "second")]);
});
