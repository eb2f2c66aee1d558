import { afterEach, expect, test } from "bun:test";
import { holdClock, releaseClock } from "#common/process/request-clock.ts";
import { KernelNames } from "../invalidate/dentry-tracker.ts";
import { ImmutableCache } from "../invalidate/immutable-cache.ts";
import { Lookahead } from "./lookahead.ts";

const DIRECTORY = 2 ** 40 + 5;

const KERNEL = { endName: async () => {}, endAttributes: async () => {} };

afterEach(releaseClock);

/** Returns the handles that this many lookups have listed. */
function listedBy(lookups, { entries = 500, apartMs = 0.1, names = new KernelNames(5_000, KERNEL) } = {}) {
  const listed = [];
  const lookahead = new Lookahead({
    vfs: { heldDirectory: () => (entries === null ? null : { entries, handleTag: 77 }) },
    names,
    nodeIds: { rootIno: 1 },
    lister: { isUsable: true, list: (handle) => listed.push([...new Uint32Array(handle.buffer)]) },
  });
  for (let i = 0; i < lookups; i++) {
    holdClock(1_000 + i * apartMs);
    lookahead.found(DIRECTORY);
  }
  return listed;
}

test("a burst of lookups lists its directory once", () => {
  expect(listedBy(7)).toEqual([]);
  expect(listedBy(500)).toEqual([[12, 0x81, 256, 5, 77]]);
});

test("a larger directory needs more lookups", () => {
  expect([99, 104].map((lookups) => listedBy(lookups, { entries: 6_400 }).length)).toEqual([0, 1]);
});

test("nothing is listed for a slow application, or in a directory that is small or not cached", () => {
  for (const options of [{ apartMs: 50 }, { entries: 100 }, { entries: null }]) expect(listedBy(500, options)).toEqual([]);
});

test("where dentries never expire, slower lookups list their directory too", () => {
  const names = new KernelNames(5_000, KERNEL, new ImmutableCache({ rootIno: 1 }));
  expect([50, 200].map((apartMs) => listedBy(16, { apartMs, names }).length)).toEqual([1, 0]);
});

test("nothing is listed if the kernel would not keep the dentries", async () => {
  const disabled = new KernelNames(5_000, KERNEL);
  disabled.disable();
  const changing = new KernelNames(5_000, KERNEL);
  changing.given(DIRECTORY, "a", null);
  await changing.end(DIRECTORY);
  for (const names of [disabled, changing, new KernelNames(100, KERNEL)]) expect(listedBy(500, { names })).toEqual([]);
});
