/** The node's own share of the CPU time, and the bytes that many servers fetch from the store. */
import { afterAll, beforeAll, expect, setDefaultTimeout, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { cpuMicroseconds } from "../../scripts/benchmarks/scaling/cpu-time.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, runOk, TestMount, TestNode } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { NO_DISK_CACHE, type Site, TWO_SERVERS } from "./traffic.ts";

const TIMEOUT_MS = 900_000;
setDefaultTimeout(TIMEOUT_MS);

let s3: TestS3;
beforeAll(async () => {
  s3 = await TestS3.start();
}, S3_START_MS);
afterAll(cleanUp);

async function write(site: Site, mib: number): Promise<void> {
  await using mount = await TestMount.mount(site, NO_DISK_CACHE);
  await runOk("dd", ["if=/dev/urandom", `of=${mount.path}/file`, "bs=1M", `count=${mib}`, "conv=fsync"], { timeoutMs: TIMEOUT_MS });
}

const read = ({ path }: TestMount) => runOk("dd", [`if=${path}/file`, "of=/dev/null", "bs=1M"], { timeoutMs: TIMEOUT_MS });

test.each(["its own disk", "S3"])(
  "[SERVER-1] with %s and two servers, the node's process has at most 15 %% of the CPU time of a read",
  async (kind) => {
    await using node = await TestNode.start({ args: [...TWO_SERVERS, ...(kind === "S3" ? s3.args("share") : [])], env: s3.environment });
    const own = await node.credentials("t");
    const grant = await issueGrantFile(node, own);
    await write(node, 1_024);
    for (const credentials of [grant.file, own]) {
      await using mount = await TestMount.mount({ addr: node.addr, credentials: async () => credentials }, NO_DISK_CACHE);
      const pids = [node.pid, ...node.serverPids];
      const before = pids.map(cpuMicroseconds);
      await read(mount);
      const used = pids.map((pid, at) => cpuMicroseconds(pid) - (before[at] ?? 0));
      const share = (used[0] ?? 0) / used.reduce((sum, one) => sum + one);
      console.log(`${kind}, ${credentials === own ? "tenant" : "grant"}: ${used.join(" ")} us, the node's share ${share.toFixed(3)}`);
      expect(share).toBeLessThan(0.15);
    }
  },
);

test("[SERVER-5] 8 mounts that read one file through 20 servers fetch at most 1.3 times its size", async () => {
  const mib = 256;
  const cluster = await TestCluster.start({
    names: ["a", "b", "c", "d"],
    init: [...s3.args("twenty"), "--lease", "30s"],
    env: s3.environment,
    serve: () => ["--chunk-servers", "5"],
  });
  await write(cluster, mib);
  const mounts: TestMount[] = [];
  while (mounts.length < 8) mounts.push(await TestMount.mount(cluster, { args: ["-o", "cache_l2_max=0,cache_l1_max=128M"] }));
  s3.meter.reset();
  await Promise.all(mounts.map(read));
  const fetched = s3.meter.bytes("get") / (mib * MIB);
  console.log(`fetched ${fetched.toFixed(3)} of the file's size`);
  expect(fetched).toBeGreaterThanOrEqual(1);
  expect(fetched).toBeLessThan(1.3);
});
