import { expect, test } from "bun:test";
import { LoneMounts } from "./lone-mounts.ts";

function joined(mounts: LoneMounts, ...namespaces: string[]): { verdicts: boolean[]; leave: () => void } {
  const verdicts: boolean[] = [];
  return { verdicts, leave: mounts.join({ namespaces, tell: (isAlone) => verdicts.push(isAlone) }) };
}

test("a mount is alone until another has one of its namespaces, and again when the last of those has left", () => {
  const mounts = new LoneMounts();
  const [first, unrelated] = [joined(mounts, "a", "b"), joined(mounts, "c")];
  const others = [joined(mounts, "b"), joined(mounts, "b"), joined(mounts, "a")];
  expect(first.verdicts).toEqual([true, false]);
  for (const other of others.slice(1)) other.leave();
  expect(first.verdicts).toEqual([true, false]);
  others[0].leave();
  expect([first, unrelated, ...others].map(({ verdicts }) => verdicts)).toEqual([[true, false, true], [true], [], [], []]);
});

test("a mount of all namespaces shares one with every other mount", () => {
  const mounts = new LoneMounts();
  const one = joined(mounts, "a");
  const all = joined(mounts);
  all.leave();
  const later = joined(mounts);
  one.leave();
  expect([one, all, later].map(({ verdicts }) => verdicts)).toEqual([[true, false, true, false], [], [true]]);
});
