import { expect, test } from "bun:test";
import { Receipts } from "./receipts.ts";

const CLUSTER = { ca: { cert: "", key: "the key of the authority" }, instance: "ab".repeat(16) };
const ID = new Uint8Array(32).fill(1);
const RECEIPT = { revision: 2 ** 40, bytes: 4_195_360, existed: true };

test("every node of the cluster can verify a receipt", () => {
  expect(new Receipts(CLUSTER).check("acme", ID, new Receipts(CLUSTER).give("acme", ID, RECEIPT))).toEqual(RECEIPT);
});

test("a replayed receipt does not report a new chunk again, for as long as it is valid", () => {
  const [receipts, nowMs] = [new Receipts(CLUSTER), Date.now()];
  const given = receipts.give("acme", ID, { ...RECEIPT, existed: false }, nowMs);
  const existed = [-600_000, 0, 600_000].map((afterMs) => receipts.check("acme", ID, given, nowMs + afterMs)?.existed);
  expect(existed).toEqual([false, true, true]);
});

test("once it has forgotten spent receipts to bound its memory, all that are as old count as spent", () => {
  const [receipts, nowMs] = [new Receipts(CLUSTER, 10), Date.now()];
  const give = (afterMs: number, bytes = 100) => receipts.give("acme", ID, { ...RECEIPT, bytes, existed: false }, nowMs + afterMs);
  const existed = (given: Uint8Array) => receipts.check("acme", ID, given)?.existed;
  const all = Array.from({ length: 100 }, (_, i) => give(i));
  expect([new Set(all.map(existed)), new Set(all.map(existed))]).toEqual([new Set([false]), new Set([true])]);
  expect([existed(give(19, 200)), existed(give(20, 200))]).toEqual([true, false]);
});

test("a receipt is rejected if it is forged, expired, or for another tenant, chunk or cluster", () => {
  const receipts = new Receipts(CLUSTER);
  const given = receipts.give("acme", ID, RECEIPT);
  for (let at = 0; at < given.length; at++) {
    const forged = given.slice();
    forged[at] = (forged[at] ?? 0) ^ 1;
    expect(receipts.check("acme", ID, forged)).toBeNull();
  }
  expect(receipts.check("acme", ID, given.subarray(1))).toBeNull();
  expect(receipts.check("acme", ID, new Uint8Array(0))).toBeNull();
  expect(receipts.check("acm", ID, given)).toBeNull();
  expect(receipts.check("acme", new Uint8Array(32).fill(2), given)).toBeNull();
  expect(new Receipts({ ...CLUSTER, ca: { cert: "", key: "another" } }).check("acme", ID, given)).toBeNull();
  expect(receipts.check("acme", ID, given, Date.now() + 3_600_000)).toBeNull();
});
