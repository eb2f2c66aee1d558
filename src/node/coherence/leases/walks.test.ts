import { expect, mock, spyOn, test } from "bun:test";
import { LeaseBudget } from "./lease-budget.ts";
import { NamespaceLeases } from "./leases.ts";
import { Walks } from "./walks.ts";

const holder = () => ({ leaseCount: 0, exclusiveCount: 0, ended: false, recall: async () => {}, reclaim: mock(async () => {}) });

test("eight changes in a row are a walk, until a pause", () => {
  using clock = spyOn(performance, "now").mockReturnValue(0);
  const [walks, who] = [new Walks(), {}];
  const seen = Array.from({ length: 8 }, () => walks.noteRecall(who) ?? walks.isWalking(who));
  expect(seen.indexOf(true)).toBe(7);
  clock.mockReturnValue(1_000);
  walks.noteRecall(who);
  expect(walks.isWalking(who)).toBeFalse();
});

test("a walk takes the leases of one other session, and spares a dataset that several cache", async () => {
  const leases = new NamespaceLeases("ns", new LeaseBudget(), { reports: () => false, mayGrant: () => true, onReleased: () => {} });
  const [walker, creator, reader] = [holder(), holder(), holder()];
  const [output, dataset] = [7, 8];
  for (const ino of [output, dataset]) for (const who of [walker, creator]) leases.grant(who, ino);
  leases.grant(reader, dataset);
  leases.reclaimFor(walker, [output, dataset]);
  expect(leases.isAlone(walker, output)).toBeFalse();
  await Bun.sleep(0);
  expect([creator.reclaim.mock.calls.map(([, inos]) => inos), reader.reclaim.mock.calls]).toEqual([[[output]], []]);
  expect([leases.isAlone(walker, output), leases.holds(creator, dataset)]).toEqual([true, true]);
});
