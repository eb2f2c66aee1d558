import { expect, test } from "bun:test";
import { FingerprintTable } from "./fingerprint-table.ts";

/** All of these ids fall into one part, so that its blocks split. */
const idOf = (n) => new Uint8Array(Uint32Array.of(0, n, 0, 0, 0, 0, 0, 0).buffer);
const upTo = (length) => Array.from({ length }, (_, i) => i);

test("a chunk keeps all its slots, also across several blocks", () => {
  const table = new FingerprintTable();
  for (const slot of upTo(2_000).reverse()) expect([table.add(idOf(1), slot), table.add(idOf(1), slot)]).toEqual([true, false]);
  expect([...table.slotsOf(idOf(1))]).toEqual(upTo(2_000));
  expect([...table.slotsOf(idOf(2))]).toEqual([]);
});

test("removing one slot keeps the entries that another slot gets meanwhile", () => {
  const table = new FingerprintTable();
  for (const n of upTo(3_000)) table.add(idOf(n), 7);
  let added = 0;
  for (const _ of table.remove(new Set([7]))) for (let i = 0; i < 1_000 && added < 5_000; i++) table.add(idOf(added++), 8);
  expect(upTo(5_000).map((n) => [...table.slotsOf(idOf(n))])).toEqual(upTo(5_000).map(() => [8]));
});
