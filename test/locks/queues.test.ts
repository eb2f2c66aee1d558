/** Many calls that wait for one lock. */
import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { FileLocks } from "#client/fs/locks/file-locks.ts";
import { type LockMount, type LockRange, LockSite, outcome, pass } from "./lock-rig.ts";

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

const FILE = 7;

/** Each of `count` owners takes the lock once. Returns the number of their attempts. */
async function attemptsOf(count: number, mountCount: number, range: LockRange): Promise<number> {
  const site = new LockSite();
  while (site.mounts.length < mountCount) await site.mount();
  await site.mounts[0].lock(FILE, "write", range);
  const attempts = jest.spyOn(FileLocks.prototype, "serialized");
  let holders = 0;
  const calls = Array.from({ length: count }, async (_, i) => {
    const mount = site.mounts[i % mountCount];
    await mount.set(FILE, "write", range, true, `${i}`);
    expect(++holders).toBe(1);
    await new Promise((resolve) => setImmediate(resolve));
    holders--;
    await mount.set(FILE, "unlock", range, false, `${i}`);
  });
  await pass(0);
  await site.mounts[0].lock(FILE, "unlock", range);
  // The clock stands still, so no timer makes up for a lost wake-up.
  await Promise.all(calls);
  const { length } = attempts.mock.calls;
  attempts.mockRestore();
  return length;
}

test.each([
  ["a flock on one mount", 1, null],
  ["a flock on three mounts", 3, null],
  ["a range on one mount", 1, [0, 10]],
] as const)("ten times as many waiters for %s make at most fifteen times as many attempts", async (_, mountCount, range) => {
  expect(await attemptsOf(1_000, mountCount, range)).toBeLessThan(15 * (await attemptsOf(100, mountCount, range)));
});

/** Starts a blocking call for each owner. Returns the list of those that have ended, and the calls' interrupts. */
async function queue(mount: LockMount, range: LockRange, owners: string[]): Promise<{ ended: string[]; interrupts: (() => void)[] }> {
  const [ended, interrupts]: [string[], (() => void)[]] = [[], []];
  for (const owner of owners) {
    Promise.resolve(mount.set(FILE, "write", range, true, owner, (interrupt) => void interrupts.push(interrupt))).then(
      () => ended.push(owner),
      ({ code }) => ended.push(`${owner} ${code}`),
    );
  }
  await pass(0);
  return { ended, interrupts };
}

test("interrupted calls leave the queue, and an owner's calls all get its lock", async () => {
  const mount = await new LockSite().mount();
  await mount.lock(FILE, "write");
  const { ended, interrupts } = await queue(mount, null, ["a", "b", "c", "d", "c"]);
  for (const interrupt of [interrupts[1], interrupts[0]]) interrupt();
  await pass(0);
  await mount.lock(FILE, "unlock");
  expect(ended.toSorted()).toEqual(["a EINTR", "b EINTR", "c", "c"]);
  expect(await outcome(() => mount.set(FILE, "unlock", null, false, "c"))).toBe("ok");
  expect(ended.at(-1)).toBe("d");
});

test("an upgrade does not wait behind a call that its own shared lock blocks", async () => {
  const mount = await new LockSite().mount();
  for (const owner of ["p", "b"]) await mount.set(FILE, "read", [0, 10], false, owner);
  const { ended } = await queue(mount, [0, 10], ["a", "b"]);
  await mount.lock(FILE, "unlock", [0, 10]);
  expect(ended).toEqual(["b"]);
});
