import { expect, test } from "bun:test";
import { KernelNames } from "./dentry-tracker.ts";

function recording(keptMs = 60_000): { names: KernelNames; ended: string[] } {
  const ended: string[] = [];
  const names = new KernelNames(keptMs, async (directory, name) => void ended.push(`${directory}/${name}`));
  return { names, ended };
}

test("exactly the names cached from a directory are invalidated, once each", async () => {
  const { names, ended } = recording();
  for (const name of ["a", "b", "a"]) expect(names.given(1, name)).toBe(true);
  expect(names.given(2, "a")).toBe(true);
  await names.end(1);
  await names.end(1);
  await names.end(3);
  expect(ended).toEqual(["1/a", "1/b"]);
  expect(names.given(1, "a")).toBe(false);
  expect(names.given(2, "b")).toBe(true);
});

test("with a zero timeout no name is cached", () => {
  expect(recording(0).names.given(1, "a")).toBe(false);
});

test("a renamed entry stays cached under its new name only if that is held", async () => {
  const { names, ended } = recording();
  names.given(1, "a");
  names.moved(1, "a", 2, "b", true);
  names.moved(1, "unknown", 2, "c", true);
  await names.end(2);
  expect(ended).toEqual(["2/b"]);
  names.moved(1, "a", 3, "d", false);
  expect(ended).toEqual(["2/b", "3/d"]);
});

test("invalidation waits for the call that holds the directory, and a later call yields to it", async () => {
  const { names, ended } = recording();
  names.given(1, "a");
  const call = names.enter(1, true, 9);
  const ending = names.end(1);
  await Bun.sleep(1);
  expect(ended).toEqual([]);
  expect(names.yieldTo([2])).toBe(false);
  expect(names.endingFor(9, 1)).toBeNull();
  expect(names.yieldTo([1, 2])).toBe(true);
  // The kernel repeats it once.
  expect(names.endingFor(9, 1)).not.toBeNull();
  expect(names.endingFor(8, 1)).toBeNull();
  names.leave(call);
  await ending;
  expect(ended).toEqual(["1/a"]);
  expect(names.yieldTo([1])).toBe(false);
});

test("a retried call is not retried again, and invalidation does not wait for it", async () => {
  const { names } = recording();
  for (const [directory, isRepeated] of [
    [1, false],
    [2, true],
  ] as const) {
    names.given(directory, "a");
    const call = names.enter(directory, true, 9);
    const ending = names.end(directory);
    expect(names.yieldTo([directory])).toBe(!isRepeated);
    if (isRepeated) await ending;
    names.leave(call);
    await ending;
  }
  names.finished(9);
  names.given(3, "a");
  names.enter(3, true, 9);
  void names.end(3);
  expect(names.yieldTo([3])).toBe(true);
});

test.each([
  ["for a call that the kernel does not repeat, nobody waits", false, true],
  ["nor where the change was answered before: it can't fail", true, false],
])("%s", async (_what, isRepeatable, mayFail) => {
  const { names, ended } = recording();
  names.given(1, "a");
  const call = names.enter(1, isRepeatable, 9);
  const ending = names.end(1);
  expect(names.yieldTo([1], mayFail)).toBe(false);
  await ending;
  expect(ended).toEqual([]);
  names.leave(call);
  await Bun.sleep(1);
  expect(ended).toEqual(["1/a"]);
});

test("a waiter is woken by a call's reply, also with a concurrent call in the directory", async () => {
  const { names, ended } = recording();
  names.given(1, "a");
  const call = names.enter(1, true, 9);
  const ending = names.end(1);
  names.leave(names.enter(1, false, 8));
  names.leave(call);
  await ending;
  expect(ended).toEqual(["1/a"]);
});
