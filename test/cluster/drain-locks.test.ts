/** Locks of real mounts across `kiseki cluster drain`. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { cleanUp, TestMount } from "../support/harness.ts";
import { Locker } from "../support/posix/locker.ts";

afterAll(cleanUp);

test("[CLUSTER-2] a drain leaves each lock with its holder, and a waiter gets it only when the holder unlocks", async () => {
  // A lease that a loaded machine does not miss: this test is about a planned failover.
  const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "10s"] });
  const [here, there] = [await TestMount.mount(cluster), await TestMount.mount(cluster)];
  const [holder, waiter, prober] = [new Locker(), new Locker(), new Locker()];
  const open = (mount: TestMount): string => `open f ${join(mount.path, "f")} O_RDWR`;
  expect(await holder.all(open(here), "fsync f", "flock f ex", "range f ex 0 10")).toEqual(["ok", "ok", "ok", "ok"]);
  for (const locker of [waiter, prober]) expect(await locker.all(open(there), "flock f ex")).toEqual(["ok", "EAGAIN"]);
  const waited = waiter.all("flock f ex wait", "read f");
  const owner = await cluster.owner();
  await cluster.untilHealthy();

  const drained = cluster.command("drain", owner);
  // The other mount asks throughout the failover, and once after it.
  for (let isOver = false; !isOver;) {
    isOver = Bun.peek.status(drained) !== "pending";
    expect(await prober.all("flock f ex", "range f ex 5 1")).toEqual(["EAGAIN", "EAGAIN"]);
  }
  await drained;
  expect(await cluster.owner()).not.toBe(owner);
  expect(await holder.all("write f after", "flock f un")).toEqual(["5", "ok"]);
  expect(await waited).toEqual(["ok", "after"]);
  for (const locker of [holder, waiter, prober]) await locker.end();
});
