import { expect, test } from "bun:test";
import type { ChangedFile } from "#common/protocol/messages.ts";
import { rangeAt, WHOLE_FILE } from "#common/protocol/model/byte-ranges.ts";
import { LapsedRanges, type LapsingHolder } from "./lapsed-ranges.ts";

const INO = 7;
const [silent, other]: LapsingHolder[] = [{}, {}];

function setUp(lost = WHOLE_FILE, lapsed = new LapsedRanges()) {
  lapsed.add(silent, "ns", INO, [lost]);
  const commit = (who: object, changed?: ChangedFile[] | null, ns = "ns"): void => lapsed.watch(who, ns, () => [INO], changed)?.();
  const fates = (...starts: number[]): string[] => starts.map((start) => lapsed.fateOf(silent, "ns", INO, [rangeAt(start, 10)]));
  return { lapsed, commit, fates };
}

test("only another session's commit changes lost bytes, and bytes that were not lost are unknown", () => {
  const { commit, fates } = setUp(rangeAt(0, 100));
  commit(other, [{ ino: INO, ranges: [rangeAt(10, 1)] }]);
  commit(other, [{ ino: INO + 1, ranges: null }]);
  commit(other, [{ ino: INO, ranges: [WHOLE_FILE] }], "another");
  commit(silent, [{ ino: INO, ranges: [WHOLE_FILE] }]);
  expect(fates(0, 1, 11, 91)).toEqual(["unchanged", "changed", "unchanged", "unknown"]);
});

test.each([{}, { changed: [{ ino: INO, ranges: null }] }])(
  "after a commit that cannot name its bytes, no byte is unchanged",
  ({ changed }) => {
    const { commit, fates } = setUp();
    commit(other, changed);
    commit(other, [{ ino: INO, ranges: [rangeAt(100)] }]);
    expect(fates(0, 100)).toEqual(["unknown", "changed"]);
  },
);

test("a commit that withholds its bytes is refused, but only while they matter", () => {
  const { commit } = setUp(rangeAt(0, 100));
  expect(() => commit(other, null)).toThrow(expect.objectContaining({ code: "lapsed" }));
  commit(other, [{ ino: INO, ranges: [WHOLE_FILE] }]);
  expect(() => commit(other, null)).not.toThrow();
});

test("a second lapse keeps what has changed since the first, until the session has settled", () => {
  const { lapsed, commit, fates } = setUp();
  commit(other, [{ ino: INO, ranges: [rangeAt(0, 1)] }]);
  lapsed.add(silent, "ns", INO, [WHOLE_FILE]);
  expect(fates(0)).toEqual(["changed"]);
  silent.onSettled?.();
  expect(fates(0)).toEqual(["unknown"]);
});

test("beyond a file's limit only truncates are recorded, and beyond the tenant's the oldest file is forgotten", () => {
  const { lapsed, commit, fates } = setUp(WHOLE_FILE, new LapsedRanges(70_000));
  commit(other, [{ ino: INO, ranges: Array.from({ length: 40_000 }, (_, i) => rangeAt(i * 20, 10)) }]);
  commit(other, [{ ino: INO, ranges: [rangeAt(1_000_000)] }]);
  expect(fates(0, 10, 39_999 * 20, 1_000_000)).toEqual(["changed", "unknown", "unknown", "changed"]);
  for (let ino = 100; ino < 500; ino++) lapsed.add(silent, "ns", ino, [WHOLE_FILE]);
  expect([...fates(0), lapsed.fateOf(silent, "ns", 100, [WHOLE_FILE])]).toEqual(["unknown", "unchanged"]);
});
