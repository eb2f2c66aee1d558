/**
 * A failover to a node that needs far longer than the grace period to admit its tenant's clients. It needs an otherwise idle machine:
 * on a busy one, a throttled node misses the renewal of its etcd lease, and then drops its connections.
 */
import { afterEach, expect, test } from "bun:test";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanEnvironment, cleanUp, onCleanUp } from "../support/harness.ts";
import { throttle } from "./throttle.ts";

afterEach(cleanUp);

test.each([
  [250, 5],
  [400, 4],
])(
  "[SHARE-18] %d clients lose nothing in a failover to nodes with %d percent of a core",
  async (count, percent) => {
    const cluster = await TestCluster.start({ etcd: { members: 1 }, serve: () => ["--chunk-servers", "0"] });
    const program = [process.execPath, join(import.meta.dir, "crowd.ts"), cluster.addr, await cluster.credentials("t"), String(count)];
    const crowd = Bun.spawn(program, { env: cleanEnvironment(), stdio: ["ignore", "pipe", "inherit"] });
    const end = () => crowd.kill("SIGKILL");
    onCleanUp({ end, endNow: end });
    const output = crowd.stdout.getReader();
    const line = async () => Buffer.from((await output.read()).value ?? []).toString();
    expect(await line()).toBe("ready\n");
    await cluster.untilHealthy();

    const owner = cluster.node(await cluster.owner());
    const isOver = new AbortController();
    const throttles = [...cluster.nodes.values()]
      .filter((node) => node !== owner)
      .map(({ pid }) => throttle(pid, percent / 100, isOver.signal));
    await owner.kill();
    const killedAtMs = performance.now();
    const lost = await line();
    console.log(`${count} clients were served after ${Math.round((performance.now() - killedAtMs) / 1_000)} s`);
    isOver.abort();
    await Promise.all(throttles);
    expect(JSON.parse(lost)).toEqual({ locks: 0, ranges: 0, batches: 0, openFiles: 0, connections: 0 });
  },
  600_000,
);
