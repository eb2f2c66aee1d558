import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { until } from "#test/support/deadline.ts";
import { LastEntries } from "./last-entries.ts";

test("an invalidation waits once for a runnable thread that has its entry, and not for a sleeping one", async () => {
  const [busy, asleep] = [Bun.spawn(["sh", "-c", "while :; do :; done"]), Bun.spawn(["sleep", "600"])];
  try {
    const isIn = (state, { pid }) => readFileSync(`/proc/${pid}/status`, "latin1").includes(`State:\t${state}`);
    await until(() => isIn("R", busy) && isIn("S", asleep), "both processes have started");
    const entries = new LastEntries(true);
    entries.note(asleep.pid, 1, "a", 7);
    expect([entries.cachingIn(1), entries.cachingOf(7)]).toEqual([null, null]);
    entries.note(busy.pid, 2, "b", 8);
    const caching = [entries.cachingIn(2), entries.cachingOf(8)];
    expect([...caching, entries.cachingIn(1), entries.cachingOf(7)].map((wait) => wait !== null)).toEqual([true, true, false, false]);
    await Promise.all(caching);
    expect(entries.cachingOf(8)).toBeNull();
    entries.noteListing(busy.pid, 2, [9, 10]);
    expect([8, 9].map((ino) => entries.cachingOf(ino) !== null)).toEqual([false, true]);
  } finally {
    for (const child of [busy, asleep]) child.kill();
  }
});

test("[ATOMIC-9] a rename's source stays known while the kernel repeats the lookup of its target", () => {
  const entries = new LastEntries(true);
  const source = () => entries.beforeName(9, 1, "target")?.ino;
  entries.note(9, 1, "source", 7);
  entries.note(9, 1, "target", 8);
  expect(source()).toBe(7);
  entries.noteAbsent(9, 1, "target");
  expect([source(), entries.of(9).name]).toEqual([7, "source"]);
  entries.note(9, 1, "target", 8);
  entries.noteGetattr(9);
  expect(source()).toBeUndefined();
});
