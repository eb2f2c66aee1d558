/** The requests in flight and the bytes that a language model's reads cause at a store. It holds chosen chunks back, as no real one can. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, TestMount, TestNode } from "../support/harness.ts";
import { MIB, storeFile } from "../support/mount/l2.ts";
import { SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

const FILE_MIB = 128;
/** The jobs that load weights read six chunks, and the kernel part of the next. */
const LOADED_CHUNKS = 7;
const IN_FLIGHT_MIN = 6;

const s3 = new ScriptedS3();
let node: TestNode;
let copy: string;
/** In the file's order. */
let chunks: string[];
beforeAll(async () => {
  node = await TestNode.start({ args: [...s3.args, "--chunk-cache-max", "5M"], env: SCRIPTED_KEYS });
  copy = await storeFile(node, "f", FILE_MIB);
  chunks = s3.bucket.chunkKeys.filter((key) => s3.bucket.objects.get(key).bytes.length > 4 * MIB);
  expect(chunks).toHaveLength(FILE_MIB / 4);
  await using mount = await TestMount.mount(node);
  await runOk(KISEKI, ["snapshot", "create", mount.path, "v1"]);
});
afterAll(async () => {
  await cleanUp();
  s3[Symbol.dispose]();
});

const mountWith = (option: string) => TestMount.mount(node, { args: ["-o", `cache_l2_max=0,cache_l1_max=256M,${option}`] });
const bytesUsedBy = async (job: string, { path }: TestMount) =>
  Number(await runOk("python3", [join(import.meta.dir, "model_reads.py"), job, join(path, "f"), copy]));

test.each([
  ["one reader", "ro"],
  ["ranks that each read all", "ro"],
  ["slices of large tensors", "ro"],
  ["slices of small tensors", "max_readahead=128K"],
  ["tensors in the model's order", "ro"],
  ["two offsets", "snapshot=v1"],
])(`%s (%s): at least ${IN_FLIGHT_MIN} further chunks are in flight`, async (job, option) => {
  await using mount = await mountWith(option);
  const held = new Set();
  const released = Promise.withResolvers();
  s3.rule = (request) => {
    if (chunks.indexOf(request.keys[0]) < LOADED_CHUNKS) return undefined;
    held.add(request.keys[0]);
    return released.promise.then(() => s3.bucket.execute(request));
  };
  const inFlight = until(() => held.size >= IN_FLIGHT_MIN, "the read-ahead").finally(released.resolve);
  const [usedBytes] = await Promise.all([bytesUsedBy(job, mount), inFlight]);
  expect(usedBytes).toBeGreaterThanOrEqual(24 * MIB);
});

test.each([
  ["pread samples", "ro", 8],
  ["mapped samples", "ro", 80],
  ["mapped samples", "max_readahead=128K", 20],
  ["MADV_RANDOM samples", "snapshot=v1", 8],
  ["small columns", "ro", 1.5],
  ["large columns", "ro", 1.5],
])("%s (%s): the store sends at most %p bytes for each one used", async (job, option, ratio) => {
  const mount = await mountWith(option);
  let sentBytes = 0;
  s3.rule = (request) => {
    const response = s3.bucket.execute(request);
    if (chunks.includes(request.keys[0])) sentBytes += response.body.length;
    return response;
  };
  const usedBytes = await bytesUsedBy(job, mount);
  await mount.unmount();
  expect(sentBytes / usedBytes).toBeWithin(0.5, ratio);
});
