/** Usage is in the metadata: after a failover or a restart, quotas hold without a look at the store. */

import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestNode } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { S3_START_MS, TestS3 } from "../support/stores/test-s3.ts";
import { asTenant, FILE_BYTES, Files, GC_SOON, limit, mountBoth, type Site, used } from "./usage-files.ts";

let s3: TestS3;
beforeAll(async () => {
  s3 = await TestS3.start();
}, S3_START_MS);
afterAll(cleanUp);

/** Call it right after a failover or restart. */
async function expectQuotasWithoutStore(site: Site, files: Files, metricsPort: number): Promise<void> {
  const { path } = files.mount;
  await limit(site, "--bytes", "1G");
  await limit(site, "--namespace", "proj", "--bytes", "20M");
  expect([await used(site), await used(site, "--namespace", "proj")]).toEqual([files.count(), files.count("proj/")]);
  const write = (bytes: string) => run("sh", ["-c", `head -c ${bytes} /dev/urandom > proj/new && sync proj/new`], { cwd: path });
  expect(await write("200000")).toMatchObject({ status: 0 });
  const scraped = sampleOf(await scrape(metricsPort), 'kiseki_node_stored_bytes{tenant="t"}') ?? 0;
  expect(Math.floor(scraped / FILE_BYTES)).toBe(files.count() + 1);
  expect(await runOk("df", ["--output=size", "-BM", join(path, "proj")])).toContain(" 20M");
  const { tenants } = JSON.parse((await run(KISEKI, ["status", "--json", ...(await asTenant(site))])).stdout);
  expect(Math.floor(tenants[0].bytes / FILE_BYTES)).toBe(files.count() + 1);
  await runOk(KISEKI, ["snapshot", "create", join(path, "proj"), "s"]);
  await runOk("rm", [join(path, "proj/new")]);
  await runOk("sync", [join(path, "proj")]);
  const { snapshots } = JSON.parse(await runOk(KISEKI, ["quota", "--json", path]));
  expect(Math.floor(snapshots.bytes / FILE_BYTES)).toBe(1);
  expect((await write("30M")).stderr).toContain("Disk quota exceeded");
  expect(s3.meter.count("list")).toBe(0);
}

/** Requests that have found one of these objects. A new owner also makes sure that the last garbage is gone. */
function asked(before: ReadonlySet<string>): number {
  return s3.meter.requests.filter(({ path, kind, status }) => before.has(path) && kind !== "delete" && status !== 404).length;
}

async function fill(site: Site): Promise<{ files: Files; paths: Set<string> }> {
  s3.meter.reset();
  const files = await Files.start(site);
  await files.change(40, true);
  // Once this garbage is gone, the node has also seen to the shared chunks that were released before, which a kill would leave uncounted.
  const discard = "head -c $1 /dev/urandom > $ns/garbage; sync $ns/garbage; rm $ns/garbage; sync $ns";
  await runOk("sh", ["-ec", `for ns in *; do ${discard}; done`, "sh", String(FILE_BYTES)], { cwd: files.mount.path });
  // A mount can hold a chunk that it has uploaded twice until it ends.
  await files.mount.unmount();
  files.mount = await mountBoth(site);
  await until(async () => (await used(site)) === files.count(), "the garbage to be deleted");
  const paths = new Set(s3.meter.requests.flatMap(({ kind, path }) => (kind === "put" ? [path] : [])));
  // Also a sync of the node's log.
  await runOk("sh", ["-c", "for ns in *; do echo > $ns/last && sync $ns/last; done"], { cwd: files.mount.path });
  // A mount keeps its credit for seconds after a write, and a later limit does not take that away.
  await files.mount.unmount();
  files.mount = await mountBoth(site);
  s3.meter.reset();
  return { files, paths };
}

test("[QUOTA-4, NODE-8, CLUSTER-5] after a failover, quotas and usage need no listing and no request for a stored chunk", async () => {
  const ports = { a: await freePort(), b: await freePort() };
  const serve = (name: string): string[] => [...GC_SOON, "--http", `127.0.0.1:${ports[name]}`];
  const cluster = await TestCluster.start({ names: ["a", "b"], init: s3.args("failover"), env: s3.environment, serve });
  const { files, paths } = await fill(cluster);
  const owner = await cluster.owner();
  await cluster.node(owner).kill();
  const next = owner === "a" ? "b" : "a";
  await expectQuotasWithoutStore(cluster, files, ports[next]);
  expect(asked(paths)).toBe(0);
  await files.mount.unmount();
  await cluster.kill();
});

test("[QUOTA-4, NODE-8] nor after a single node was killed", async () => {
  const port = await freePort();
  await using node = await TestNode.start({
    args: [...s3.args("restart"), ...GC_SOON, "--http", `127.0.0.1:${port}`],
    env: s3.environment,
  });
  const { files, paths } = await fill(node);
  await node.restart("SIGKILL");
  await expectQuotasWithoutStore(node, files, port);
  expect(asked(paths)).toBe(0);
  await files.mount.unmount();
});
