/** Random calls on one file through open descriptors of three real mounts, checked against one POSIX order by posix_order.py. */
import { afterEach, expect, setDefaultTimeout, test } from "bun:test";
import { join } from "node:path";
import { howToRepeat, OPERATIONS, SEED } from "../random/settings.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { allowWarnings, cleanUp, Dialog, TestMount, TestNode } from "../support/harness.ts";
import { longTest } from "../support/long.ts";

/** Calls of one run without faults. Each takes several round trips, unlike those of the model test. */
const CALLS = Math.ceil(OPERATIONS / 10);
const CALLS_AROUND_FAULT = 40;
const FAULT_ROUNDS = process.env.KISEKI_TEST_LONG === undefined ? 1 : 10;
/** Well within a lease, so the frozen process keeps what it holds. */
const FREEZE_MS = 500;

setDefaultTimeout(FAULT_ROUNDS * 180_000);
afterEach(cleanUp);
console.log(howToRepeat("random-order"));

async function startChecker(node: TestNode | TestCluster, args: string[] = []) {
  const mounts = [await TestMount.mount(node, { args }), await TestMount.mount(node, { args }), await TestMount.mount(node, { args })];
  const dialog = new Dialog("python3", [
    join(import.meta.dir, "posix_order.py"),
    String(SEED),
    ...mounts.map(({ path }) => join(path, "f")),
  ]);
  const run = async (workload: "in-turn" | "at-once", count: number): Promise<string> => {
    dialog.say(`${workload} ${count}`);
    return (await dialog.line()) ?? (await dialog.end());
  };
  /** The fault meets idle buffers and caches of one file, and running calls on another. */
  const survive = async (name: string, fault: () => unknown): Promise<void> => {
    expect(await run("in-turn", CALLS_AROUND_FAULT), `before ${name}`).toBe("ok");
    const [during] = await Promise.all([run("at-once", CALLS_AROUND_FAULT), Bun.sleep(Math.random() * 100).then(fault)]);
    expect(during, `during ${name}`).toBe("ok");
    expect(await run("in-turn", CALLS_AROUND_FAULT), `after ${name}`).toBe("ok");
  };
  return { mounts, run, survive, [Symbol.asyncDispose]: async () => void (await dialog.end()) };
}

async function freeze(victim: TestMount | TestNode): Promise<void> {
  victim.freeze();
  await Bun.sleep(FREEZE_MS);
  victim.resume();
}

test("[SHARE-3] reads, writes, appends, sizes, truncate and fallocate of three mounts have one order", async () => {
  await using checker = await startChecker(await TestNode.start());
  expect(await checker.run("in-turn", CALLS)).toBe("ok");
  expect(await checker.run("at-once", Math.ceil(CALLS / 4))).toBe("ok");
});

longTest("[SHARE-3] the order holds across pauses and crashes of the node and of a mount process", async () => {
  const node = await TestNode.start();
  await using checker = await startChecker(node);
  for (let round = 0; round < FAULT_ROUNDS; round++) {
    const mount = checker.mounts[round % checker.mounts.length];
    await checker.survive("a pause of a mount", () => freeze(mount));
    await checker.survive("a pause of the node", () => freeze(node));
    await checker.survive("a crash of the node", () => node.restart("SIGKILL"));
    await checker.survive("a crash of a mount process", () => process.kill(mount.pid, "SIGKILL"));
  }
});

test("[SHARE-3] the order holds across a failover", async () => {
  // A lease that a loaded machine does not miss.
  const cluster = await TestCluster.start({ names: ["a", "b"], init: ["--lease", "10s"] });
  await using checker = await startChecker(cluster);
  const owner = await cluster.owner();
  await cluster.untilHealthy();
  await checker.survive("a drain", () => cluster.command("drain", owner));
  expect(await cluster.owner()).not.toBe(owner);
});

test("[SHARE-11] the same checks find violations on mounts with close-to-open consistency", async () => {
  allowWarnings("a mount with close-to-open consistency shares a file");
  await using checker = await startChecker(await TestNode.start(), ["-o", "consistency=cto"]);
  expect(await checker.run("in-turn", CALLS)).toMatch(/^violation: (read|the size)/);
  expect(await checker.run("at-once", CALLS)).toMatch(/^violation: mount \d read/);
});
