import { afterAll, test } from "bun:test";
import { Fixture } from "../fixtures/fixture.ts";
import { cleanUp } from "../support/harness.ts";
import { checkQuotaScopes } from "./quota-scopes.ts";

afterAll(cleanUp);

test("[VOLUME-8] a node stores the scope of each quota, and the volumes of 0.5.0 keep theirs", async () => {
  await checkQuotaScopes([await (await Fixture.unpack("570f43d-volumes")).startNode()]);
});
