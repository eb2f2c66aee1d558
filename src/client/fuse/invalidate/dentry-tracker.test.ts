import { expect, test } from "bun:test";
import { SUPERVISED_BARS_BYTES, SupervisedBars } from "#client/supervisor/supervised-bars.ts";
import { KernelNames } from "./dentry-tracker.ts";

function recording(ttlMs = 60_000, notes = new SupervisedBars(new Uint8Array(SUPERVISED_BARS_BYTES))) {
  const ended = [];
  const kernel = {
    endName: async (directory, name) => void ended.push(`${directory}/${name}`),
    endAttributes: async (directory) => void ended.push(`attributes of ${directory}`),
  };
  return { names: new KernelNames(ttlMs, kernel, null, { barNotes: notes, retryingPids: new Int32Array(4) }), ended, notes };
}

test("exactly the names cached from a directory are invalidated, once each", async () => {
  const { names, ended } = recording();
  for (const name of ["a", "b", "a"]) expect(names.given(1, name, null)).toBe(true);
  expect(names.given(2, "a", 7)).toBe(true);
  await names.end(1);
  await names.end(1);
  await names.end(3);
  expect(ended).toEqual(["1/a", "1/b"]);
  expect(names.given(1, "a", null)).toBe(false);
  expect(names.given(2, "b", null)).toBe(true);
});

test("a kernel that looks for a name before it locks the directory caches no absent name, and is notified twice", async () => {
  const { names, ended } = recording();
  names.reachesAbsentNames = false;
  expect([names.given(1, "absent", null), names.given(1, "a", 7)]).toEqual([false, true]);
  await names.end(1);
  expect(ended).toEqual(["1/a", "1/a"]);
});

test.each([true, false])("such a kernel has had a source's lock only if it has found the source: %p", async (isFound) => {
  const ended = [];
  const names = new KernelNames(60_000, { endName: async (_, name) => ended.push(name) && isFound, endAttributes: async () => {} });
  names.reachesAbsentNames = false;
  const source = { directory: 1, name: "source" };
  expect([await names.mayBeLockedBy(source, performance.now()), ended]).toEqual([!isFound, ["source"]]);
  names.unseenLookups.note(7, source, false);
  await Bun.sleep(1);
  await names.end(1);
  expect(names.unseenLookups.sourcesOf(7, performance.now())).toHaveLength(isFound ? 0 : 1);
});

test("with a zero timeout no name is cached", () => {
  expect(recording(0).names.given(1, "a", null)).toBe(false);
});

test("a renamed entry is tracked under its new name from the start, and stays cached only if that is held", async () => {
  const { names, ended } = recording();
  names.given(1, "a", 7);
  expect([names.moves(1, "unknown", 2, "c"), names.hasNames(2)]).toEqual([false, false]);
  expect([names.moves(1, "a", 2, "b"), names.hasNames(2)]).toEqual([true, true]);
  names.moved(1, 2, true);
  expect(ended).toEqual([]);
  await names.end(2);
  expect(ended).toEqual(["2/b"]);
  names.moves(1, "a", 3, "d");
  names.moved(1, 3, false);
  expect(ended).toEqual(["2/b", "3/d"]);
});

test("a rename out of a barred directory bars the new one", async () => {
  const { names } = recording();
  names.given(1, "a", 7);
  const calls = [names.enter(1, false, 9), names.enter(2, false, 9)];
  await names.end(1);
  expect(names.moves(1, "a", 2, "b")).toBe(true);
  names.moved(1, 2, true);
  expect(names.expiries.of(2).bar).toBe("raised");
  for (const call of calls) names.leave(call);
  await names.expiries.allOver();
});

test("a failing rename bars its target's directory, but only if it blocks the expiry of that name", async () => {
  const { names, ended } = recording();
  names.given(2, "target", null);
  const call = names.enter(2, true, 9);
  await names.endAbsence(2, "target");
  void names.end(2);
  await names.endAbsence(2, "other");
  expect(ended).toEqual([]);
  await names.endAbsence(2, "target");
  expect([ended, names.expiries.of(2).bar]).toEqual([["attributes of 2"], "raised"]);
  names.leave(call);
  await names.expiries.allOver();
  expect(ended).toEqual(["attributes of 2", "2/target"]);
});

test("a call that holds the directory yields to the expiry once, and its other directory's names expire too", async () => {
  const { names, ended } = recording();
  names.given(1, "a", 7);
  names.given(2, "b", 8);
  const calls = [names.enter(1, true, 9), names.enter(2, true, 9)];
  const ending = names.end(1);
  expect(names.yieldTo([2])).toBe(false);
  expect(names.yieldTo([1, 2])).toBe(true);
  expect([names.retrying.isFirstAttempt(9), names.retrying.isFirstAttempt(8), ended]).toEqual([false, true, []]);
  for (const call of calls) names.leave(call);
  await ending;
  await names.expiries.allOver();
  expect(ended).toEqual(["1/a", "2/b"]);
  expect(names.yieldTo([1])).toBe(false);
});

test.each([
  ["the kernel does not repeat the call", false, true, 9],
  ["the call has returned already", true, false, 9],
  ["it is the second attempt", true, true, 8],
  ["the caller's pid is unseen", true, true, 0],
])("the directory is barred at once if %s", async (_what, isRepeatable, mayFail, pid) => {
  const { names, ended, notes } = recording();
  names.retrying.add(8);
  names.given(1, "a", 7);
  const call = names.enter(1, isRepeatable, pid);
  const ending = names.end(1);
  expect(names.yieldTo([1], mayFail)).toBe(false);
  expect([names.expiries.of(1).bar, notes.bars.length]).toEqual(["raised", 1]);
  await ending;
  expect(ended).toEqual(["attributes of 1"]);
  names.leave(call);
  await names.expiries.allOver();
  expect([ended.at(-1), names.expiries.of(1), notes.bars]).toEqual(["1/a", undefined, []]);
});

test("behind a call that never ends, the bar lasts until the names have timed out, also in the next process", async () => {
  const { names, notes } = recording(100);
  const givenAtMs = performance.now();
  names.given(1, "a", 7);
  names.enter(1, false, 9);
  void names.end(1);
  names.expiries.bar(1);
  names.expiries.close();

  const next = recording(100, notes);
  next.names.expiries.inherit(next.names.lifeMs);
  expect([next.names.expiries.of(1).bar, next.ended]).toEqual(["inherited", ["attributes of 1"]]);
  await Promise.race([names.expiries.allOver(), next.names.expiries.allOver()]);
  expect(performance.now() - givenAtMs).toBeGreaterThan(500);
  await next.names.expiries.allOver();
  expect(notes.bars).toEqual([]);
});

test("[SHARE-20] brief names bar their directory only briefly, also after a rename, unless it has a lasting name too", () => {
  const { names } = recording();
  expect([names.given(1, "a", 7, true), names.given(1, "absent", null, true)]).toEqual(["brief", "brief"]);
  names.given(3, "lasting", 8);
  names.given(3, "a", 9, true);
  const nowMs = performance.now();
  names.moves(1, "a", 2, "b");
  names.endAll();
  expect([1, 2, 3].map((directory) => names.expiries.of(directory).untilMs <= nowMs + 1_500)).toEqual([true, true, false]);
});

test("a directory is not barred if the bar could not be noted", () => {
  const { names } = recording();
  const bars = Array.from({ length: 65 }, (_, i) => {
    names.given(i + 1, "a", null);
    const call = names.enter(i + 1, false, 9);
    void names.end(i + 1);
    names.yieldTo([i + 1]);
    names.leave(call);
    return names.expiries.of(i + 1).bar;
  });
  expect(bars).toEqual([...Array(64).fill("raised"), "none"]);
});

test("an inode's other names are known until they have expired", async () => {
  const { names } = recording();
  names.given(1, "a", 7);
  const ending = names.end(1);
  const hasOther = (directory, name) => names.expiries.hasOtherName(7, directory, name);
  expect([hasOther(1, "a"), hasOther(1, "b"), hasOther(2, "a")]).toEqual([false, true, true]);
  await ending;
  expect(hasOther(2, "a")).toBe(false);
});

test("before a handover all names expire, and none is cached until it is given up", async () => {
  const { names, ended } = recording();
  names.given(1, "a", 7);
  await names.suspend();
  expect([ended, names.given(2, "b", 8)]).toEqual([["1/a"], false]);
  names.resume();
  expect(names.given(2, "b", 8)).toBe(true);
});

test("[UPGRADE-1] a handover also waits for a bar that a rename carries into another directory", async () => {
  const { names } = recording();
  names.given(1, "a", 7);
  const calls = [names.enter(1, false, 9), names.enter(2, false, 9)];
  const suspended = names.suspend().then(() => names.expiries.of(2));
  names.expiries.bar(1);
  names.moves(1, "a", 2, "b");
  names.moved(1, 2, true);
  names.leave(calls[0]);
  await names.expiries.of(1).over;
  await Bun.sleep(1);
  expect(names.expiries.of(2).bar).toBe("raised");
  names.leave(calls[1]);
  expect(await suspended).toBeUndefined();
});

test("a waiter is woken by a call's reply, also with a concurrent call in the directory", async () => {
  const { names, ended } = recording();
  names.given(1, "a", null);
  const call = names.enter(1, true, 9);
  const ending = names.end(1);
  names.leave(names.enter(1, false, 8));
  names.leave(call);
  await ending;
  expect(ended.at(-1)).toBe("1/a");
});
