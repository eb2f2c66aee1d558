/** The cases that owner-share.test.ts has no time for: streams, and chunk servers that are child processes. */
import { afterAll, beforeAll, describe, expect, setDefaultTimeout, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { type Files, OWNER_SHARE_MAX, SixNodes } from "../support/cluster/owner-share.ts";
import { cleanUp, runOk } from "../support/harness.ts";
import { cacheStats } from "../support/mount/l2.ts";

setDefaultTimeout(1_200_000);
afterAll(cleanUp);

/** 256 chunks, so that their random ids spread evenly enough. */
const STREAM: Files = { count: 1, bytes: 1_024 * MIB };
const SMALL: Files = { count: 600, bytes: 110_000 };
const REQUESTS_PER_GIB_MAX = 80;
/** On a machine that needs longer for the stream, timers add requests: a commit each 5 s, and an allowance for each node each 20 s. */
const STREAM_SECONDS = 30;
const TIMED_REQUESTS_PER_SECOND = 1 / 5 + 6 / 20;
/** Each host has its own ports. */
const METRICS = "127.0.0.1:9200";
/** They depend on the time. */
const HEARTBEATS = /operation="ping"/;

describe.each([
  ["its own process", "0"],
  ["two child processes", "2"],
])("each node serves chunks in %s", (_, children) => {
  let nodes: SixNodes;

  beforeAll(async () => {
    nodes = await SixNodes.start(["--chunk-servers", children, "--http", METRICS]);
  });
  afterAll(() => nodes.cluster.kill());

  /** With those of other nodes. */
  async function ownerRequests(): Promise<number> {
    const [enter = "", ...args] = nodes.network.host(nodes.owner).via;
    const lines = (await runOk(enter, [...args, "curl", "--silent", "--noproxy", "*", `http://${METRICS}/metrics`])).split("\n");
    const counts = lines.filter((line) => line.startsWith("kiseki_node_request_duration_seconds_count") && !HEARTBEATS.test(line));
    return counts.reduce((sum, line) => sum + Number(line.split(" ").at(-1)), 0);
  }

  test.each([
    ["a stream", "tcp", STREAM],
    ["a stream", "tcp-direct", STREAM],
    ["small files", "tcp", SMALL],
    ["small files", "tcp-direct", SMALL],
  ])("[GRANT-8] the owner carries at most 30 %% of the bytes of %s over %s", async (what, transport, files) => {
    const steps: { requests: number; seconds: number }[] = [];
    const args = ["-o", `transport=${transport}`];
    const { write, read } = await nodes.shares(files, { args }, async (work, mount) => {
      const [before, startMs] = [await ownerRequests(), performance.now()];
      await work();
      steps.push({ requests: (await ownerRequests()) - before, seconds: (performance.now() - startMs) / 1_000 });
      const { fabricBytes } = (await cacheStats(mount)).transport;
      if (files === STREAM) expect(fabricBytes > STREAM.bytes / 2).toBe(transport === "tcp-direct");
    });
    const [{ requests, seconds } = { requests: 0, seconds: 0 }] = steps;
    console.log({ what, transport, write, read, requests, seconds });
    expect(Math.max(write, read)).toBeWithin(0.05, OWNER_SHARE_MAX);
    const timed = Math.max(0, seconds - STREAM_SECONDS) * TIMED_REQUESTS_PER_SECOND;
    if (files === STREAM) expect(requests).toBeWithin(16, REQUESTS_PER_GIB_MAX + timed + 1);
  });
});
