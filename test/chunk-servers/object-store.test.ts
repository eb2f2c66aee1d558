/** A single node whose chunk servers read and write an object store, and share a cache on two disks. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readdirSync } from "node:fs";
import { MIB } from "#common/protocol/limits.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, runOk, TestNode, tempDirectory } from "../support/harness.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { expectFile, metric, store, TWO_SERVERS } from "./traffic.ts";

const CHUNKS = 8;
const content = randomBytes(CHUNKS * 4 * MIB);
const disks = [tempDirectory("cache-"), tempDirectory("cache-")];
const cached = () =>
  disks.flatMap((disk) => readdirSync(disk, { recursive: true })).filter((path) => /\/t\/[0-9a-f]{64}$/.test(String(path)));
let s3: TestS3;
let node: TestNode;
let http: number;

beforeAll(async () => {
  [s3, http] = [await TestS3.start(), await freePort()];
  const cache = disks.flatMap((disk) => ["--chunk-cache-dir", disk]);
  node = await TestNode.start({ args: [...s3.args("main"), ...TWO_SERVERS, ...cache, "--http", String(http)], env: s3.environment });
  // The tenant has a store of its own, which each server must find.
  await node.credentials("t");
  await runOk(KISEKI, ["tenant", "place", "t", "--data-dir", node.dataDir, ...s3.args("own")], { env: s3.environment });
}, S3_START_MS);
afterAll(cleanUp);

test("[SERVER-1] the servers store the chunks, and the node accepts their receipts without asking the store", async () => {
  s3.meter.reset();
  await store(node, "file", content);
  expect(await metric(http, "carried_bytes_total")).toBeGreaterThanOrEqual(content.length);
  expect(await metric(http, 'store_request_duration_seconds_count{operation="put"}')).toBeGreaterThanOrEqual(CHUNKS);
  // A server probes the store before it uploads a large chunk, at most once.
  expect([s3.meter.count("put"), s3.meter.count("stat") <= CHUNKS]).toEqual([CHUNKS, true]);
  expect(s3.meter.requests.filter(({ kind, path }) => kind === "put" && !path.includes("/own/"))).toEqual([]);
  expect(await metric(http, 'request_content_bytes_total{tenant="t",operation="chunkPut"}')).toBeNaN();
});

test("[SERVER-5] the node finds the chunks that its servers have cached, and a shred deletes them", async () => {
  await expectFile(node, "file", content);
  await until(() => cached().length === CHUNKS);
  expect(await metric(http, 'chunk_cache_reads_total{result="miss"}')).toBeGreaterThanOrEqual(CHUNKS);
  await node.restart("SIGTERM", ["--chunk-servers", "0"]);
  s3.meter.reset();
  await expectFile(node, "file", content);
  expect(s3.meter.bytes("get")).toBeLessThan(MIB);
  await node.restart();
  await runOk(KISEKI, ["tenant", "shred", "t", "--yes", "--data-addr", node.addr, "--credentials", await node.credentials("t")]);
  await until(() => cached().length === 0);
});
