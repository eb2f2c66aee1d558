/** A namespace that nobody has written has no log entry, whose arrival would create its database on a replica. */
import { afterEach, expect, test } from "bun:test";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { etcdOf, prefixOf, readClusterFile } from "#node/cluster/cluster-file.ts";
import { Key } from "#node/cluster/layout/key-layout.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, runOk, tempDirectory } from "../support/harness.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterEach(cleanUp);

const NAMES = ["empty-1", "empty-2", "empty-3"];

test("a replica creates the databases of empty namespaces ahead of a failover", async () => {
  // A scrub would create them too. The lease is one that a loaded machine does not miss.
  const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "10s"], serve: () => ["--scrub-rate", "0"] });
  const client = await connect(cluster.addr, identityIn(await cluster.credentials("t")));
  await cluster.pinTenants();
  for (const name of NAMES) await client.call("namespaceCreate", { name });
  const owner = await cluster.owner();
  const { dataDir } = cluster.node(owner === "a" ? "b" : "a");
  await until(() => NAMES.every((name) => existsSync(join(dataDir, "tenants/t/namespaces", name, "shard.db"))), "the replica's databases");
  await cluster.node(owner).stop();
  expect((await client.call("namespaceList", {})).response.names).toEqual(["default", ...NAMES]);
});

async function startWithProject(...options) {
  const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "5s"] });
  const connection = ["--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")];
  const kiseki = (...words) => runOk(KISEKI, [...words, ...connection]);
  const source = tempDirectory("source-");
  writeFileSync(join(source, "file"), "content");
  const store = (namespace) => kiseki("sync", `${source}/`, `kiseki://${namespace}/`);
  // The tenant's first key needs both nodes.
  await store("default");
  await cluster.pinTenants();
  await kiseki("namespace", "create", "project", ...options);
  const [ownerName, replicaName] = (await cluster.owner()) === "a" ? ["a", "b"] : ["b", "a"];
  const [owner, replica] = [cluster.node(ownerName), cluster.node(replicaName)];
  const file = readClusterFile(cluster.file);
  const etcd = etcdOf(file);
  const isListed = async () => (await etcd.get(prefixOf(file) + Key.has(replicaName, "t", "project"))) !== null;
  const hasCopy = () => existsSync(join(replica.dataDir, "tenants/t/namespaces/project/shard.db"));
  await until(async () => hasCopy() && (await isListed()), "the replica's copy").finally(() => etcd.close());
  await replica.stop();
  await kiseki("namespace", "delete", "project", "--force", "--keep", "0");
  return { cluster, kiseki, store, owner, replica, replicaName, hasCopy };
}

test("a replica deletes its copy of an empty namespace that was deleted while it was down", async () => {
  const { replica, hasCopy } = await startWithProject();
  expect(hasCopy()).toBe(true);
  await replica.restart();
  await until(() => !hasCopy(), "the copy's deletion");
});

test.each([
  ["an empty", []],
  ["a written", ["--mode", "755"]],
])("a replica that was down while %s namespace was deleted and created again takes over without the owner", async (_state, options) => {
  const { cluster, kiseki, store, owner, replica, replicaName } = await startWithProject(...options);
  await kiseki("namespace", "create", "project");
  await store("project");
  await owner.kill();
  await replica.restart();
  await until(async () => (await cluster.owner()) === replicaName, "the failover");
  expect(await kiseki("cat", "kiseki://project/file")).toBe("content");
});
