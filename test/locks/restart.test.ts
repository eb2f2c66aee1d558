/** Locks on real mounts whose process is killed or frozen. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { join } from "node:path";
import { cleanUp, TestMount, TestNode } from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";

let here: TestMount;
let there: TestMount;
beforeAll(async () => {
  const node = await TestNode.start();
  here = await TestMount.mount(node);
  there = await TestMount.mount(node);
});
afterAll(cleanUp);

async function opened(mount: TestMount, ...names: string[]): Promise<Locker> {
  const locker = new Locker();
  for (const name of names) expect(await locker.do(`open ${name} ${join(mount.path, name)} O_RDWR`)).toBe("ok");
  return locker;
}

test("[SHARE-7] increments under flock survive a restart of the mount process", async () => {
  const a = await opened(here, "counter");
  expect(await a.all("write counter 0", "fsync counter")).toEqual(["1", "ok"]);
  const b = await opened(there, "counter");
  const increment = async (locker: Locker): Promise<number> => {
    expect(await locker.do("flock counter ex wait")).toBe("ok");
    const value = Number(await locker.do("read counter")) + 1;
    expect(await locker.all(`write counter ${value}`, "flock counter un")).toEqual(["1", "ok"]);
    return value;
  };
  expect(await increment(a)).toBe(1);
  process.kill(here.pid, "SIGKILL");
  // A restart that outlasts the lease would lose the lock, so the other mount asks only after this call returns.
  expect(await a.do("who counter 0 1")).toBe("nobody");
  expect([await increment(b), await increment(a), await increment(b)]).toEqual([2, 3, 4]);
  for (const one of [a, b]) await one.end();
});

test("[SHARE-8] a frozen mount keeps a shared lock that another mount shares, and its writes under a range that nobody took", async () => {
  const a = await opened(there, "shared", "ranges");
  expect(await a.all("fsync shared", "fsync ranges")).toEqual(["ok", "ok"]);
  const b = await opened(here, "shared", "ranges");
  expect(await a.all("flock shared sh", "range ranges ex 0 10 ofd", "write ranges mine")).toEqual(["ok", "ok", "4"]);
  there.freeze();
  expect(await b.all("flock shared sh", "range ranges ex 10 10")).toEqual(["ok", "ok"]);
  there.resume();
  expect(await a.all("read shared", "fsync ranges")).toEqual(["nothing", "ok"]);
  expect(await b.all("flock shared ex", "range ranges ex 0 1")).toEqual(["EAGAIN", "EAGAIN"]);
  expect(await a.do("range ranges un 0 10 ofd")).toBe("ok");
  expect(await b.all("range ranges ex 0 1", "read ranges")).toEqual(["ok", "mine"]);
  for (const one of [a, b]) await one.end();
});
