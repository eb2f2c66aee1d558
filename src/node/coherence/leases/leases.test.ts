import { expect, spyOn, test } from "bun:test";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { LeaseBudget } from "./lease-budget.ts";
import { NamespaceLeases } from "./leases.ts";

const INO = 7;

function holder() {
  const counts = { leaseCount: 0, exclusiveCount: 0, rangeCount: 0, generation: 1 };
  return { ...counts, ended: false, usesRanges: true, recall: async () => {}, recallRange: async () => null, formerLeasesEnded: () => {} };
}

test("[SHARE-3] a commit that was under way when a file was leased whole leaves that lease to be recalled", async () => {
  const leases = new NamespaceLeases("ns", new LeaseBudget(), { reports: () => false, mayGrant: () => true, onReleased: () => {} });
  const [writer, committer] = [holder(), holder()];
  expect(leases.grantWhole(writer, INO)).toBeTrue();
  await leases.touch(committer, [INO]);
  expect(leases.grant(committer, INO)).toBeFalse();
  const recall = spyOn(writer, "recall");
  await leases.ranges.flush(committer, INO, { start: 0, end: 1 });
  expect(recall.mock.calls).toEqual([["ns", [INO], true]]);
});

test("a wrong count of leases, and a lease on another session's exclusive inode, are reported", () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const leases = new NamespaceLeases("ns", new LeaseBudget(), { reports: () => false, mayGrant: () => true, onReleased: () => {} });
  const [reader, writer] = [holder(), holder()];
  leases.grant(reader, INO);
  leases.exclusive.grant(writer, INO);
  reader.leaseCount--;
  leases.release(reader, INO);
  expect(lines).toMatchObject([
    { invariant: "leases", ofSession: -1 },
    { invariant: "leases", ino: INO },
  ]);
  logViolationsTo(() => undefined);
});
