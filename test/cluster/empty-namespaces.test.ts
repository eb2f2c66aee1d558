/** A namespace that nobody has written has no log entry, whose arrival would create its database on a replica. */
import { afterAll, expect, test } from "bun:test";
import { existsSync } from "node:fs";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { until } from "../support/deadline.ts";
import { cleanUp } from "../support/harness.ts";
import { connect, identityIn } from "../support/node/modified-client.ts";

afterAll(cleanUp);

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
