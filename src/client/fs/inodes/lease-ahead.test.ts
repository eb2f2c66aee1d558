import { expect, test } from "bun:test";
import type { Inode } from "./inode.ts";
import { LeaseAhead } from "./lease-ahead.ts";

test("a file that is rewritten again and again is no walk, but a change of a second file is", () => {
  const siblings = [2, 3, 4];
  const foundIn = { number: 1, cachedDirectory: { nextToLease: () => [...siblings] } };
  const ahead = new LeaseAhead({
    directories: { prefetched: [] },
    peek: (number) => ({ number, foundIn, isDirectory: false, isPinned: false }) as unknown as Inode,
    isCurrent: () => true,
    isStaged: () => false,
  });
  expect(Array.from({ length: 20 }, () => ahead.after([2])).flat()).toEqual([]);
  expect(ahead.after([3])).toEqual(siblings);
});
