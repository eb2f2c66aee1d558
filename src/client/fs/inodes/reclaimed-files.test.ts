import { expect, test } from "bun:test";
import type { Inode } from "./inode.ts";
import { ReclaimedFiles } from "./reclaimed-files.ts";

/** Misses each file once. Returns each renewal as the index of its miss and its number of names. */
function renewals(reclaimed: ReclaimedFiles, files: readonly Inode[], hasChanged = (_index: number) => false): [number, number][] {
  const found: [number, number][] = [];
  for (const [index, file] of files.entries())
    void reclaimed.missed(file, hasChanged(index), async (_dir, names) => void found.push([index, names.length]));
  return found;
}

function directoryOf(count: number): Inode[] {
  const namedIn = {};
  return Array.from({ length: count }, (_, index) => ({ namedIn, name: `${index}`, isDirectory: false }) as Inode);
}

test("the files of each directory are renewed once, when the misses have paid for that", () => {
  const [reclaimed, few, many] = [new ReclaimedFiles(), directoryOf(10), directoryOf(320)];
  reclaimed.recalled([...few, ...many], true);
  expect([renewals(reclaimed, few), renewals(reclaimed, many)]).toEqual([[[1, 10]], [[9, 320]]]);
});

test("files that have changed cause no renewal", () => {
  const [reclaimed, files] = [new ReclaimedFiles(), directoryOf(10)];
  reclaimed.recalled(files, true);
  reclaimed.recalled(files.slice(1), false);
  expect(renewals(reclaimed, files)).toEqual([]);
});

test("leases that a walk reclaims again just after their renewal are not renewed", () => {
  const [reclaimed, files] = [new ReclaimedFiles(), directoryOf(320)];
  reclaimed.recalled(files, true);
  expect(renewals(reclaimed, files)).toHaveLength(1);
  reclaimed.recalled(files, true);
  expect(renewals(reclaimed, files)).toEqual([]);
});

test("a reader that a walk follows causes no renewal", () => {
  const [reclaimed, files] = [new ReclaimedFiles(), directoryOf(320)];
  reclaimed.recalled(files, true);
  for (const some of Iterator.from(files).chunks(5)) {
    expect(renewals(reclaimed, some)).toEqual([]);
    reclaimed.recalled(some.slice(0, 1), false);
  }
});

test("a renewal waits until the misses find no more changes", () => {
  const [reclaimed, files] = [new ReclaimedFiles(), directoryOf(320)];
  reclaimed.recalled(files, true);
  expect(renewals(reclaimed, files, (index) => index <= 100 && index % 10 === 0)).toEqual([[110, 320]]);
});
