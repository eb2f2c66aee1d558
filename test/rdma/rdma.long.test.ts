/**
 * Real RDMA without the hardware: a small virtual machine with software RoCE (rdma_rxe). A storage node and a mount in it transfer content
 * over ibverbs and libfabric's verbs provider. This tests correctness, not speed, because every instruction is emulated.
 */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { cleanUp } from "../support/harness.ts";
import { MACHINE_TIMEOUT_MS, runInGuest } from "../vm/rdma/machines.ts";

setDefaultTimeout(MACHINE_TIMEOUT_MS);
afterAll(cleanUp);

test("a mount's content goes over RDMA verbs, and falls back to TLS when the fabric is down", async () => {
  expect(await runInGuest("guest.sh")).toEqual([
    0,
    "PASS writes from 1 byte to 4 MiB, aligned or not",
    "PASS reads from 1 byte to 4 MiB",
    "PASS many at a time to two peers, as many as there is room for",
    "PASS wrong keys and places are refused, nothing is written, and other peers go on",
    "PASS two links share one registration, and revoking one leaves the other",
    "PASS a peer that is gone and forgotten: what is under way ends, and others go on",
    "PASS names that are none are refused",
    "PASS 1,000 peers that come and go leave no descriptor and no pinned memory",
    "PASS a closed endpoint refuses what comes late",
    "PASS memory that may not be pinned: an error that says how much, and by what limit",
    "PASS the node finds the device by itself",
    "PASS verbs is tried and chosen, before libfabric",
    "PASS a mount's content goes by RDMA, and is the same",
    "PASS what several wrote at a time by RDMA is read by TLS, and by libfabric",
    "PASS with little memory to pin there are fewer slots",
    "PASS two chunk servers send content by RDMA into the same pinned memory",
    "PASS a node with two adapters offers both, and the one that is reached is used",
    "PASS the fabric's network is down: TLS takes over",
    "PASS node and mount end in order",
  ]);
});
