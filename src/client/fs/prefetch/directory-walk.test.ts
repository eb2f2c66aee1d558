import { expect, test } from "bun:test";
import { FileType } from "../records/inode-record.ts";
import { DirectoryWalk } from "./directory-walk.ts";

/** The directories that are expected after reading `read`. Each is named by its number. */
function expectedAfter(listed: number[], read: number[]): number[] {
  const walk = new DirectoryWalk(listed.map((number) => [`d${number}`, { number, type: FileType.DIRECTORY }]));
  for (const number of read) walk.read(number, false);
  return [...walk.after(read.at(-1))];
}

test("a walk by name stays one, although two of its directories are neighbours in the listing", () => {
  expect(expectedAfter([5, 3, 4, 1, 2], [1, 2])).toEqual([3, 4, 5]);
});

test("a walk in the listing's order stays one, although two of its directories are neighbours by name", () => {
  expect(expectedAfter([1, 2, 5, 3, 4], [1, 2])).toEqual([5, 3, 4]);
  expect(expectedAfter([1, 3, 2, 5, 4], [1, 2, 5])).toEqual([4]);
});
