import { afterAll, test } from "bun:test";
import { Fixture } from "../fixtures/fixture.ts";
import { allowWarnings, cleanUp } from "../support/harness.ts";
import { checkQuotaScopes } from "./quota-scopes.ts";

afterAll(cleanUp);

test("[VOLUME-8] a cluster stores the scope of each quota, and the volumes of 0.5.0 keep theirs", async () => {
  allowWarnings("this metadata was restored or copied");
  const fixture = await Fixture.unpack("570f43d-volumes-cluster");
  await checkQuotaScopes(await fixture.startMembers(), ["--cluster", fixture.path("cluster.json")]);
});
