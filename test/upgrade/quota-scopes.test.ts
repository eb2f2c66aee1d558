import { afterAll, test } from "bun:test";
import { cleanUp, TestNode } from "../support/harness.ts";
import { releaseBinary } from "../support/releases.ts";
import { checkQuotaScopes } from "./quota-scopes.ts";

afterAll(cleanUp);

test("[VOLUME-8] a node stores the scope of each quota, and the volumes of 0.5.0 keep theirs", async () => {
  const binary = await releaseBinary("570f43d");
  await checkQuotaScopes([await TestNode.start({ binary })], binary);
});
