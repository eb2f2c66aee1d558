/** A namespace that nobody has written has no log entry, whose arrival would create its database on a replica. */
import { afterEach, expect, test } from "bun:test";
import { existsSync, writeFileSync } from "node:fs";
import { join } from "node:path";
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

test.each(["empty", "written"])(
  "a replica that was down while a namespace (%s) was deleted and created again takes over without the owner",
  async (state) => {
    const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "5s"] });
    const connection = ["--data-addr", cluster.addr, "--credentials", await cluster.credentials("t")];
    const kiseki = (...words) => runOk(KISEKI, [...words, ...connection]);
    const source = tempDirectory("source-");
    const store = (text) => writeFileSync(join(source, text), text) ?? kiseki("sync", `${source}/`, "kiseki://project/");
    // The tenant's first key needs both nodes.
    await kiseki("sync", `${source}/`, "kiseki://default/");
    await kiseki("namespace", "create", "project");
    await cluster.pinTenants();
    const [ownerName, replicaName] = (await cluster.owner()) === "a" ? ["a", "b"] : ["b", "a"];
    const [owner, replica] = [cluster.node(ownerName), cluster.node(replicaName)];
    if (state === "written") await store("former");
    await until(() => existsSync(join(replica.dataDir, "tenants/t/namespaces/project/shard.db")), "the replica's database");
    await replica.stop();
    await kiseki("namespace", "delete", "project", "--force");
    await kiseki("namespace", "create", "project");
    await store("later");
    await owner.kill();
    await replica.restart();
    await until(async () => (await cluster.owner()) === replicaName, "the failover");
    expect(await kiseki("cat", "kiseki://project/later")).toBe("later");
  },
);
