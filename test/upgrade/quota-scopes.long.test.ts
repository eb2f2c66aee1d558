import { afterAll, test } from "bun:test";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";
import { checkQuotaScopes } from "./quota-scopes.ts";

afterAll(cleanUp);

test("[VOLUME-8] a cluster stores the scope of each quota, and the volumes of 0.5.0 keep theirs", async () => {
  const binary = await releaseBinary("570f43d");
  // Every stop here is clean, so no failover waits for the lease. A short one expires on a loaded machine.
  const cluster = await TestCluster.start({ binary, init: ["--lease", "30s"] });
  await checkQuotaScopes([cluster.node("a"), cluster.node("b"), cluster.node("c")], binary, ["--cluster", cluster.file]);
});
