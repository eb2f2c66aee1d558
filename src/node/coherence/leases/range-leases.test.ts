import { expect, test } from "bun:test";
import { type ByteRange, rangeAt, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import { type RangeHolder, RangeLeases, type RangeRecall } from "./range-leases.ts";

const INO = 7;

class Holder implements RangeHolder {
  rangeCount = 0;
  ended = false;
  generation = 1;
  isSilent = false;
  readonly recalls: [RangeRecall["purpose"], ByteRange][] = [];

  async recallRange({ purpose, range }: RangeRecall): Promise<ByteRange | null> {
    this.recalls.push([purpose, range]);
    return this.isSilent ? null : range;
  }
}

function setUp() {
  const budget = { ranges: 0 };
  const leases = new RangeLeases<Holder>("ns", budget, { recallExclusive: () => null, recallReaders: () => null, grantWhole: () => false });
  const lease = async (who: Holder, access: "read" | "write", range: ByteRange, ahead: ByteRange[] = [], ino = INO): Promise<ByteRange[]> =>
    (await leases.lease(who, { ns: "ns", ino, id: 1, isWrite: access === "write", range, ahead, wantsWhole: false }, true)).granted;
  return { budget, leases, lease, a: new Holder(), b: new Holder() };
}

test("only an overlap with a write causes a recall, and ranges ahead never do", async () => {
  const { lease, a, b } = setUp();
  await lease(a, "write", rangeAt(100, 100));
  expect(await lease(b, "write", rangeAt(0, 10), [rangeAt(0, 500), rangeAt(150, 10), rangeAt(600, 10)])).toEqual([
    rangeAt(0, 100),
    rangeAt(600, 10),
  ]);
  for (const reader of [a, b]) await lease(reader, "read", rangeAt(900, 10));
  expect([a.recalls, b.recalls]).toEqual([[], []]);
  for (const access of ["read", "read", "write"] as const) await lease(b, access, rangeAt(110, 10));
  expect(a.recalls).toEqual([
    ["read", rangeAt(110, 10)],
    ["write", rangeAt(110, 10)],
  ]);
});

test("a flush leaves a holder its ranges, unless it is silent", async () => {
  const { leases, lease, a, b } = setUp();
  await lease(a, "write", rangeAt(0, 10));
  await leases.flush(b, INO, WHOLE_FILE);
  expect(leases.holdsWritable(a, INO, [rangeAt(0, 10)])).toBeTrue();
  a.isSilent = true;
  await leases.flush(b, INO, WHOLE_FILE);
  expect([leases.isEmpty, a.rangeCount]).toEqual([true, 0]);
});

test("a request of an earlier connection gets nothing", async () => {
  const { leases, lease, a } = setUp();
  const granted = lease(a, "write", WHOLE_FILE);
  a.generation++;
  expect([await granted, leases.isEmpty]).toEqual([[], true]);
});

test("a holder's memory is bounded in each file and in all", async () => {
  const { budget, leases, lease, a } = setUp();
  for (let i = 0; i < 5_000; i++) await lease(a, "write", rangeAt(2 * i, 1));
  expect(a.recalls).toEqual([["write", WHOLE_FILE]]);
  let ino = INO;
  while (leases.claim(a, ++ino, [WHOLE_FILE]));
  expect(ino).toBeLessThan(20_000);
  expect(await lease(a, "write", WHOLE_FILE, [], ino)).toEqual([]);
  leases.releaseAll(a);
  expect([budget.ranges, a.rangeCount, leases.isEmpty]).toEqual([0, 0, true]);
});
