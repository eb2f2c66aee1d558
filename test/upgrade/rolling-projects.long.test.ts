/** A cluster of the last release is upgraded node by node and gets chunk servers, while a job with a grant writes under quotas. */

import { afterEach, expect, setDefaultTimeout, test } from "bun:test";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount } from "../support/harness.ts";
import { sampleOf, scrape } from "../support/monitoring/metrics.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { releaseBinary } from "../support/releases.ts";
import { Site } from "./site.ts";

setDefaultTimeout(1_200_000);
afterEach(cleanUp);

/** One more than a tenant has replicas. */
const NAMES = ["a", "b", "c", "d"];
const STREAM_BYTES = 64 << 20;

for (const transport of ["tcp", "tcp-direct"]) {
  test(`a job continues through a rolling upgrade and a rollback, and its bytes then spread (${transport})`, async () => {
    const old = await releaseBinary();
    const ports = new Map<string, number>();
    for (const name of NAMES) ports.set(name, await freePort());
    const serve = (name: string) => ["--transports", transport, "--http", `127.0.0.1:${ports.get(name)}`];
    // A lease that a loaded machine does not miss: this test is about planned restarts.
    const cluster = await TestCluster.start({ binary: old, names: NAMES, serve, init: ["--lease", "10s"] });
    const credentials = await cluster.credentials("t");
    await (await TestMount.mount(cluster, { binary: old })).unmount();
    const limit = ["tenant", "limit", "t", "--data-addr", cluster.addr, "--ca", join(cluster.node("a").dataDir, "pki")];
    await runOk(old, [...limit, "--bytes", "40G"]);
    await runOk(old, [...limit, "--namespace", "default", "--bytes", "20G"]);
    const grant = await issueGrantFile(cluster.node("a"), credentials);
    const job = { addr: cluster.addr, credentials: async () => grant.file };
    const site = await Site.start(job, old, ["-o", `transport=${transport}`]);

    let streams = 0;
    const expectStreams = async (): Promise<void> => {
      for (const [from, to] of [site.mounts, site.mounts.toReversed()]) {
        const name = `stream-${streams++}`;
        const script = `head -c ${STREAM_BYTES} /dev/urandom | tee "$1" | sha1sum; sync "$1"; sha1sum < "$2"`;
        const [written, read] = (await runOk("bash", ["-ec", script, "-", join(from.path, name), join(to.path, name)])).split("\n");
        expect(read).toBe(written);
      }
    };
    const roll = async (name: string, binary: string): Promise<void> => {
      await cluster.command("drain", name);
      const node = cluster.node(name);
      node.binary = binary;
      await node.restart("SIGTERM", binary === old ? [] : ["--chunk-servers", "2"]);
      await cluster.untilHealthy();
      await site.expectWorking(`restarting ${name}`);
      await expectStreams();
    };
    // The owner goes first and last, so that each release serves the other's replicas and chunk servers.
    const first = await cluster.owner();
    await roll(first, KISEKI);
    for (const name of NAMES) if (name !== first) await roll(name, KISEKI);
    const last = await cluster.owner();
    await roll(last, old);
    await roll(last, KISEKI);

    await site.replaceMounts();
    const carried = (): Promise<number[]> =>
      Promise.all([...ports.values()].map(async (port) => sampleOf(await scrape(port), "kiseki_node_carried_bytes_total") ?? 0));
    const before = await carried();
    await expectStreams();
    await until(async () => (await carried()).every((bytes, i) => bytes > before[i]), "every node to have carried a part");

    await site.expectNothingLost(cluster);
    const { used } = JSON.parse(await runOk(KISEKI, [...limit, "--namespace", "default", "--json"]));
    expect(used.bytes).toBeGreaterThan(streams * STREAM_BYTES);
    expect(used.bytes).toBeLessThan((streams + 2) * STREAM_BYTES);
    const verified = await run(KISEKI, ["serve", "--verify", "--cluster", cluster.file, "--data-dir", cluster.node("a").dataDir]);
    expect(verified).toMatchObject({ status: 0 });
  });
}
