/** RDMA between a storage node and a mount in a guest, over a network that loses packets. See rdma.long.test.ts. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { cleanUp } from "../support/harness.ts";
import { MACHINE_TIMEOUT_MS, runInGuest } from "../vm/rdma/machines.ts";

setDefaultTimeout(MACHINE_TIMEOUT_MS);
afterAll(cleanUp);

test("[FABRIC-1] content crosses a lossy network between two devices intact, over RDMA", async () => {
  expect(await runInGuest("guest-loss.sh")).toEqual([
    0,
    "PASS packets were lost on the way",
    "PASS content goes by RDMA, and is the same, though packets are lost",
  ]);
});
