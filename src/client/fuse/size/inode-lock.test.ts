import { expect, test } from "bun:test";
import { InodeLock } from "./inode-lock.ts";

/** A lock that someone holds in the kernel, so that the probe gets it only at `free()`. */
function busyLock() {
  const freed = Promise.withResolvers<void>();
  const lock = new InodeLock(async (onAttempt, whileLocked) => {
    onAttempt();
    await freed.promise;
    await whileLocked();
  });
  const isHeldFor = (syscall) =>
    lock.whileHeld(
      async () => syscall,
      async (isHeld) => isHeld,
    );
  return { lock, isHeldFor, free: freed.resolve };
}

test("a reader waits for a writer that gets no CPU, a seek holds the lock itself, and an unknown caller gives up", async () => {
  const { isHeldFor, free } = busyLock();
  const reading = isHeldFor("inspection");
  expect([await isHeldFor("lseek"), await isHeldFor("unknown"), Bun.peek.status(reading)]).toEqual([true, false, "pending"]);
  free();
  expect(await reading).toBe(true);
});

test("a request that holds the lock lends it, and gets its reply only after the action", async () => {
  const { lock } = busyLock();
  const events: string[] = [];
  void lock.whileHeld(
    async () => "inspection",
    (isHeld) => new Promise(setImmediate).then(() => events.push(`held: ${isHeld}`)),
  );
  lock.enter();
  await lock.leave();
  expect(events).toEqual(["held: true"]);
});

test("an action learns that the probe has failed", async () => {
  const lock = new InodeLock(async () => undefined);
  expect(await lock.whileHeld(async () => "inspection", Promise.resolve.bind(Promise))).toBe(false);
});
