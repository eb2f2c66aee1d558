import { expect, test } from "bun:test";
import { logViolationsTo } from "#common/metrics/invariants.ts";
import { RecallLog } from "./recall-log.ts";

test("a lease requested before its recall is void, and one requested after it is valid", () => {
  const log = new RecallLog();
  const before = log.now;
  log.add([7]);
  expect(log.allows(7, before)).toBe(false);
  expect(log.allows(8, before)).toBe(true);
  expect(log.allows(7, log.now)).toBe(true);
});

test("after all leases ended, or more recalls than are remembered, nothing older is granted", () => {
  const log = new RecallLog();
  for (const end of [() => log.addAll(), () => log.add(Array.from({ length: 100_000 }, (_, i) => i + 100))]) {
    const before = log.now;
    end();
    expect(log.allows(7, before)).toBe(false);
    expect(log.allows(7, log.now)).toBe(true);
  }
});

test("a long series of recalls voids no lease of another inode that was requested just before", () => {
  const log = new RecallLog();
  for (let first = 100; first < 200_000; first += 1_000) {
    const askedAt = log.now;
    log.add(Array.from({ length: 1_000 }, (_, i) => first + i));
    expect([log.allows(7, askedAt), log.allows(first, askedAt)]).toEqual([true, false]);
  }
});

test("a recall stays in force after those of another namespace have displaced it", () => {
  const [log, other] = [new RecallLog(), new RecallLog()];
  const askedAt = log.now;
  log.add([7]);
  other.add(Array.from({ length: 100_000 }, (_, i) => i));
  expect([log.allows(7, askedAt), log.allows(7, log.now)]).toEqual([false, true]);
});

test("a time from another log is reported, and grants no lease", () => {
  const lines: object[] = [];
  logViolationsTo((fields) => lines.push(fields));
  const [log, other] = [new RecallLog(), new RecallLog()];
  other.add([8]);
  expect(log.allows(7, other.now)).toBe(false);
  expect(lines).toMatchObject([{ invariant: "held leases", askedAt: 1, now: 0 }]);
  logViolationsTo(() => undefined);
});
