/** Tenants' homes, and `kiseki cluster move`. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { TestNetwork } from "../support/cluster/test-network.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, KISEKI, run, runOk, TestMount } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { Locker } from "../support/posix/locker.ts";

setDefaultTimeout(300_000);
afterAll(cleanUp);

/** On a loaded machine, the default lease could expire and move tenants. */
const LONG_LEASE = ["--lease", "20s"];
const UNEVEN = "the homes are uneven: run kiseki cluster move --spread";

async function use(cluster: TestCluster, tenant: string): Promise<void> {
  await runOk(KISEKI, ["namespace", "list", "--data-addr", cluster.addr, "--credentials", await cluster.credentials(tenant)]);
}

/** Each tenant's owner and home, such as "ab" for a tenant on a whose home is b. */
async function places(cluster: TestCluster): Promise<string> {
  return (await cluster.report())?.tenants.map(({ owner, home }) => `${owner}${home}`).join(" ") ?? "";
}

async function failure(cluster: TestCluster, ...args: string[]): Promise<[number | null, string]> {
  const { status, stderr } = await run(KISEKI, ["cluster", ...args, "--cluster", cluster.file]);
  return [status, stderr];
}

test("[CLUSTER-18, CLUSTER-24] a new node gets tenants only by command, and they return to it after a restart", async () => {
  const cluster = await TestCluster.start({ names: ["a"], etcd: { members: 1 }, init: LONG_LEASE });
  for (const tenant of ["t0", "t1", "t2"]) await use(cluster, tenant);
  await cluster.add("b");
  await cluster.untilHealthy();
  expect(await cluster.command("move", "--spread", "--dry-run")).toBe("kiseki: the home of tenant t0 would change from node a to node b\n");
  const table = await cluster.command("status");
  expect(table).toMatch(/ HOME\nt0 +a .* a\n/);
  expect(table).toEndWith(`${UNEVEN}\n`);
  expect(await cluster.command("move", "--spread")).toBe("kiseki: tenant t0 is served by its home, node b\n");
  expect([await places(cluster), (await cluster.report())?.hints]).toEqual(["bb aa aa", []]);
  await cluster.command("move", "t2", "b");
  await use(cluster, "t3");
  expect(await places(cluster)).toBe("bb aa bb aa");

  await cluster.node("b").stop();
  const see = "; see: kiseki cluster status\n";
  expect(await failure(cluster, "move", "t1", "b")).toEqual([1, `kiseki: tenant t1 cannot move to node b, which is down${see}`]);
  expect(await failure(cluster, "move", "t1", "x")).toEqual([1, `kiseki: no node x in this cluster${see}`]);
  expect(await failure(cluster, "move", "x", "a")).toEqual([1, expect.stringMatching(/^kiseki: no tenant x in this cluster.*\n$/)]);
  for (const args of [["t1"], ["t1", "a", "--spread"]])
    expect(await failure(cluster, "move", ...args)).toEqual([2, expect.stringContaining("give either a tenant and a node, or --spread")]);
  await until(async () => (await places(cluster)) === "ab aa ab aa", "the failover");
  await cluster.node("b").restart();
  await until(async () => (await places(cluster)) === "bb aa bb aa", "the tenants to return");
  await cluster.kill();
});

longTest("[CLUSTER-24] the status never shows a moving tenant as unserved", async () => {
  const cluster = await TestCluster.start({ names: ["a", "b"], etcd: { members: 1 }, init: LONG_LEASE });
  await use(cluster, "t");
  await cluster.untilHealthy();
  const owners = new Set<string | null | undefined>();
  let isMoving = true;
  const watched = (async () => {
    while (isMoving) owners.add((await cluster.report())?.tenants[0]?.owner);
  })();
  for (const node of "abababab") await cluster.command("move", "t", node);
  isMoving = false;
  await watched;
  expect(owners).toEqual(new Set(["a", "b"]));
  await cluster.kill();
});

longTest("[CLUSTER-25] mounts that cannot follow a move or a drain keep their locks and writes", async () => {
  const network = await TestNetwork.create(["a", "b", "etcd", "client", "inside"]);
  const etcd = { members: 1, hosts: [network.host("etcd")] };
  const cluster = await TestCluster.start({ names: ["a"], hosts: [network.host("a")], etcd, init: LONG_LEASE });
  const mountOn = (host: string): Promise<TestMount> => TestMount.mount(cluster, { host: network.host(host) });
  const [here, there] = [await mountOn("client"), await mountOn("client")];
  await network.disturb([["client", "b"]]);
  await cluster.add("b", network.host("b"));
  await cluster.untilHealthy();
  const [holder, prober] = [new Locker(), new Locker()];
  const open = (mount: TestMount): string => `open f ${join(mount.path, "f")} O_RDWR`;
  expect(await holder.all(open(here), "fsync f", "flock f ex", "write f buffered")).toEqual(["ok", "ok", "ok", "8"]);

  const moved = failure(cluster, "move", "t", "b");
  await until(async () => (await cluster.owner()) === "b", "the move");
  // A client that reaches the new owner is not one of the mounts that must follow.
  const inside = await mountOn("inside");
  const probed = prober.all(open(inside), "flock f ex");
  const reason = "the move of tenant t to node b was undone, because none of its mounts followed";
  expect(await moved).toEqual([1, expect.stringContaining(reason)]);
  expect(await probed).toEqual(["ok", "EAGAIN"]);
  await prober.end();
  await inside.unmount();
  expect(await cluster.command("status")).toContain(reason);
  expect(await failure(cluster, "drain", "a")).toEqual([1, expect.stringContaining("the drain of node a was undone")]);
  expect(await holder.all("fsync f", "flock f un")).toEqual(["ok", "ok"]);
  expect([await places(cluster), readFileSync(join(there.path, "f"), "utf8")]).toEqual(["aa", "buffered"]);

  await network.heal();
  await cluster.command("move", "t", "b");
  expect([await places(cluster), (await cluster.report())?.hints]).toEqual(["bb", []]);
  await holder.end();
});
