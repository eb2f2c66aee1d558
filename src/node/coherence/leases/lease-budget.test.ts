import { expect, spyOn, test } from "bun:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import { LeaseBudget } from "./lease-budget.ts";
import { NamespaceLeases } from "./leases.ts";

/** A session that acknowledges each reclaim at once, or if it `isSilent` when the test says so. */
function session(isSilent = false) {
  const reclaims = [];
  const reclaim = (_ns, inos, keepsLeases, onAcknowledged) =>
    new Promise<void>((resolve) => {
      const acknowledge = () => resolve(onAcknowledged?.());
      reclaims.push({ inos, keepsLeases, acknowledge });
      if (!isSilent) acknowledge();
    });
  return { leaseCount: 0, exclusiveCount: 0, ended: false, usesRanges: true, reclaims, reclaim, limitWait: (_ns, done) => done };
}

const project = (budget = new LeaseBudget()) =>
  new NamespaceLeases("ns", budget, { reports: () => true, mayGrant: () => true, onReleased: () => {} });

/** Leases the inodes from 1 to `count` in pages, and asserts that none is refused. */
async function list(leases, holder, count: number, isExclusive = false): Promise<void> {
  let granted = 0;
  for (let ino = 1; ino <= count; ino++) {
    if (leases.grant(holder, ino) && (!isExclusive || leases.exclusive.grant(holder, ino))) granted++;
    if (ino % 100 === 0) await nextTurn();
  }
  expect(granted).toBe(count);
}

for (const max of [2_000, 20_000])
  test.each([
    ["idle", false, false],
    ["suspended", true, false],
    ["suspended, writing", true, true],
  ])(`[NODE-6] %s mounts that want twice the limit of ${max} leases take none from another project`, async (_, isSilent, isExclusive) => {
    const budget = new LeaseBudget(max);
    const [dataset, other, earlier, later] = [project(budget), project(budget), session(), session()];
    await list(other, earlier, max / 20);
    if (isExclusive) for (let i = 0; i < 4; i++) await list(project(budget), session(isSilent), max / 2, true);
    else for (let i = 0; i < 40; i++) await list(dataset, session(isSilent), max / 20);
    await list(other, later, max / 20);
    expect([earlier.leaseCount, later.leaseCount]).toEqual([max / 20, max / 20]);
    expect(budget.used).toBeWithin(max / 2, (max * 7) / 8 + 1);
  });

test("small projects that have long been idle yield to a large one that is active", async () => {
  const budget = new LeaseBudget(2_000);
  for (let i = 0; i < 17; i++) await list(project(budget), session(), 100);
  const laterMs = performance.now() + 3_600_000;
  using _clock = spyOn(performance, "now").mockReturnValue(laterMs);
  const job = session();
  await list(project(budget), job, 1_500);
  expect(job.leaseCount).toBe(1_500);
});

test.each([
  ["leases", 5, false],
  ["exclusive leases", 3, true],
])("a session that never returns its %s still gets new ones after %d large projects", async (_, count, isExclusive) => {
  const [budget, login] = [new LeaseBudget(), session()];
  for (let i = 0; i < count; i++) await list(project(budget), login, 60_000, isExclusive);
  expect(isExclusive ? 2 * login.exclusiveCount : login.leaseCount).toBeWithin(200_000, 230_000);
});

test("a reclaim takes the oldest leases, and spares those of open files and those that were granted again", async () => {
  const [leases, holder] = [project(), session()];
  await list(leases, holder, 6);
  leases.openers.hold(holder, [2]);
  leases.grant(holder, 1);
  leases.reclaim(holder);
  expect(holder.reclaims).toMatchObject([{ inos: [3, 4, 5], keepsLeases: false }]);
  leases.openers.hold(holder, [1, 6]);
  expect(leases.reclaim(holder)).toBe(2);
});

test("until a reclaim is acknowledged, a change waits for it and the file may be open", async () => {
  const [leases, holder, writer] = [project(), session(true), session()];
  await list(leases, holder, 2);
  leases.reclaim(holder);
  const changed = leases.touch(writer, [1]);
  await nextTurn();
  expect([Bun.peek.status(changed), leases.openers.mayBeOpen(1, null), leases.grantWhole(writer, 1)]).toEqual(["pending", true, false]);
  holder.reclaims[0].acknowledge();
  await changed;
  expect([leases.openers.mayBeOpen(1, null), leases.grantWhole(writer, 1)]).toEqual([false, true]);
});

test("the holder of a reclaimed exclusive lease flushes first, and gets it again without backoff", async () => {
  const [leases, holder, reader] = [project(), session(true), session()];
  await list(leases, holder, 2, true);
  leases.reclaim(holder);
  await nextTurn();
  expect(holder.reclaims).toMatchObject([{ inos: [1], keepsLeases: true }]);
  expect([leases.grant(reader, 1), leases.isRecalled(holder, 1), leases.grant(holder, 1)]).toEqual([false, false, true]);
  holder.reclaims[0].acknowledge();
  await nextTurn();
  expect(holder).toMatchObject({ leaseCount: 1, exclusiveCount: 1, reclaims: [{}, { inos: [1], keepsLeases: false }] });
  holder.reclaims[1].acknowledge();
  await nextTurn();
  await list(leases, holder, 2, true);
});

test("a file can still be held when the former leases of silent sessions fill the tenant's table of openers", () => {
  const budget = new LeaseBudget();
  budget.openers.entries = 2_097_152;
  const { openers } = project(budget);
  openers.hold(session(), [1]);
  openers.recalled(session(), [2, 3]);
  expect([1, 2].map((ino) => openers.mayBeOpen(ino, null))).toEqual([true, false]);
});
