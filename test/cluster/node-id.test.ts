/** One process for each node id. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { hostname } from "node:os";
import { join } from "node:path";
import { etcdOf, prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { refused, Site, serveOnce } from "../recovery/site.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { freePort } from "../support/free-port.ts";
import { cleanUp, KISEKI, run, runOk, TestMount, TestNode, tempDirectory } from "../support/harness.ts";

afterAll(cleanUp);

const refusal = (address: string): string =>
  `kiseki: node a is already running at ${address}; give this node another --node-id and an empty data directory, or stop that one first\n`;

/** The keys that describe node a, with the revisions of their last writes. */
async function keysOfNode(cluster: TestCluster): Promise<string[]> {
  const file = readClusterFile(cluster.file);
  const etcd = etcdOf(file);
  const { values } = await etcd.list(prefixOf(file)).finally(() => etcd.close());
  return values
    .filter(({ key }) => /\/(node|member|folder|owner|problem)\//.test(key))
    .map(({ key, modRevision }) => `${key} ${modRevision}`);
}

// The lease outlasts the tests, so nothing here can have waited for it.
let cluster: TestCluster;
beforeAll(async () => {
  cluster = await TestCluster.start({ names: ["a"], init: ["--lease", "60s"] });
});

test("[CLUSTER-8] a second node with a running node's id is refused and changes nothing, also with a copy of its directory", async () => {
  const first = cluster.node("a");
  await using mount = await TestMount.mount(cluster);
  await runOk("bash", ["-ec", "echo one > f; sync f"], { cwd: mount.path });
  const [empty, clone] = [join(tempDirectory("second-"), "data"), join(tempDirectory("clone-"), "data")];
  first.freeze();
  await until(() => first.isFrozen());
  await runOk("cp", ["-a", first.dataDir, clone]).finally(() => first.resume());
  const before = await keysOfNode(cluster);
  for (const args of [[empty], [clone], [clone, "--advertise", first.addr]]) {
    const serve = ["serve", "--cluster", cluster.file, "--node-id", "a", "--listen", `127.0.0.1:${await freePort()}`, "--data-dir"];
    expect(await run(KISEKI, [...serve, ...args])).toMatchObject({ status: 1, stdout: "", stderr: refusal(first.addr) });
  }
  expect(await keysOfNode(cluster)).toEqual(before);
  await runOk("bash", ["-ec", "echo two >> f; sync f"], { cwd: mount.path });
  expect(readFileSync(join(mount.path, "f"), "utf8")).toBe("one\ntwo\n");
  await mount.unmount();
});

test("[CLUSTER-8] a node that was killed rejoins while its old lease still lives", async () => {
  const ownerKey = async () => (await keysOfNode(cluster)).filter((key) => key.includes("/owner/"));
  const before = await ownerKey();
  await cluster.node("a").restart("SIGKILL");
  expect(before).toHaveLength(1);
  expect(await ownerKey()).toEqual(before);
});

test("[CLUSTER-23] a data directory refuses another id, also the default one, and changes nothing", async () => {
  const node = cluster.node("a");
  await node.stop();
  const before = await keysOfNode(cluster);
  const serve = ["serve", "--cluster", cluster.file, "--listen", "127.0.0.1:0", "--data-dir", node.dataDir];
  for (const [args, id] of [
    [["--node-id", "b"], "b"],
    [[], hostname()],
  ] as const) {
    const stderr = `kiseki: ${node.dataDir}: belongs to node a, not ${id}; give --node-id a, or an empty data directory for a new node\n`;
    expect(await run(KISEKI, [...serve, ...args])).toMatchObject({ status: 1, stderr });
  }
  expect(await keysOfNode(cluster)).toEqual(before);
  await node.restart();
});

test("[CLUSTER-23] a repeated import refuses another id", async () => {
  const single = await TestNode.start();
  await single.stop();
  const site = await Site.create(["--ca", join(single.dataDir, "pki")]);
  const importAs = (id: string) => run(KISEKI, ["cluster", "import", ...site.as(id), "--data-dir", single.dataDir]);
  expect([await importAs("a"), await importAs("b")]).toMatchObject([{ status: 0 }, refused("belongs to node a, not b")]);
  expect(await serveOnce(single.dataDir, site.as("b"))).toMatchObject(refused("belongs to node a, not b"));
});

test("[CLUSTER-8] a replacement waits for a silent node's lease, and that node exits when it returns", async () => {
  const short = await TestCluster.start({ names: ["a"], init: ["--lease", "3s"] });
  const silent = short.node("a");
  silent.freeze();
  const replacement = await TestNode.start({ args: ["--cluster", short.file, "--node-id", "a"] });
  silent.resume();
  await until(() => silent.log().endsWith(refusal(replacement.addr)), "the first node to exit");
  await short.untilHealthy();
  expect((await short.status())?.nodes).toMatchObject([{ name: "a", address: replacement.addr, alive: true }]);
});
