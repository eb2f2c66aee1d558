/**
 * A failover to a node that needs far longer than the grace period to admit its tenant's clients. It needs an otherwise idle machine:
 * on a busy one, a throttled node misses the renewal of its etcd lease, and then drops its connections.
 */
import { afterEach, expect, test } from "bun:test";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanEnvironment, cleanUp, onCleanUp, runOk } from "../support/harness.ts";
import { tempDirectory } from "../support/resources.ts";
import { throttle } from "./throttle.ts";

afterEach(cleanUp);

/** The path of crowd.ts in a source tree of this release or of 0.7.0. */
async function crowdOf(release: string): Promise<string> {
  const own = join(import.meta.dir, "crowd.ts");
  if (release !== "0.7.0") return own;
  const cwd = tempDirectory("crowd-");
  const script = 'git -C "$1" archive b296cb54 package.json src ffi | tar -x; ln -s "$1/node_modules" .; cp "$2" .';
  await runOk("bash", ["-ec", script, "bash", join(import.meta.dir, "../.."), own], { cwd });
  return join(cwd, "crowd.ts");
}

test.each([
  [250, "this release", 5],
  [250, "0.7.0", 5],
  [400, "this release", 4],
  [400, "0.7.0", 4],
])(
  "[SHARE-18] %d clients of %s lose nothing in a failover to nodes with %d percent of a core",
  async (count, release, percent) => {
    const cluster = await TestCluster.start({ etcd: { members: 1 }, serve: () => ["--chunk-servers", "0"] });
    const program = [process.execPath, await crowdOf(release), cluster.addr, await cluster.credentials("t"), String(count)];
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
    console.log(`${count} clients of ${release} were served after ${Math.round((performance.now() - killedAtMs) / 1_000)} s`);
    isOver.abort();
    await Promise.all(throttles);
    expect(JSON.parse(lost)).toEqual({ locks: 0, ranges: 0, batches: 0, openFiles: 0, connections: 0 });
  },
  600_000,
);
