import { expect, spyOn, test } from "bun:test";
import type { Inode } from "./inode.ts";
import { LeaseAhead } from "./lease-ahead.ts";

const SIBLINGS = Array.from({ length: 200 }, (_, index) => index + 2);
/** Numbers that differ by this have one name, like a file and the one that replaces it. */
const REPLACEMENT = 1_000;

function leaseAhead(): LeaseAhead {
  const foundIn = { number: 1, cachedDirectory: { nextToLease: () => [...SIBLINGS] } };
  return new LeaseAhead({
    directories: { prefetched: [] },
    peek: (number) => ({ number, name: `${number % REPLACEMENT}`, foundIn, isDirectory: false, isPinned: false }) as unknown as Inode,
    isCurrent: () => true,
    isStaged: () => false,
  });
}

test.each([1, 2, 3, 100])("%d files that are rewritten or replaced again and again are no walk", (count) => {
  using clock = spyOn(performance, "now").mockReturnValue(0);
  const [ahead, files] = [leaseAhead(), SIBLINGS.slice(0, count)];
  for (const file of files) ahead.after([file]);
  for (let round = 1; round <= 20; round++) {
    clock.mockReturnValue(round * round * 100);
    expect(files.flatMap((file) => [...ahead.after([file]), ...ahead.after([file + round * REPLACEMENT])])).toEqual([]);
  }
  expect([ahead.after([150]), ahead.after([151])]).toEqual([[], SIBLINGS]);
});

test("a walk may change the same files as one a minute earlier", () => {
  using clock = spyOn(performance, "now").mockReturnValue(0);
  const ahead = leaseAhead();
  expect([ahead.after([2]), ahead.after([3])]).toEqual([[], SIBLINGS]);
  clock.mockReturnValue(60_000);
  expect([ahead.after([2]), ahead.after([3])]).toEqual([[], SIBLINGS]);
});
