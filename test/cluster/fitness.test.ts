// @needs strace
/** Nodes that fail in part, and still hold their lease. */
import { afterAll, beforeEach, expect, setDefaultTimeout, test } from "bun:test";
import { randomBytes } from "node:crypto";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { TestNetwork } from "../support/cluster/test-network.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, declareFault, KISEKI, run, runOk, TestMount, tempDirectory } from "../support/harness.ts";
import { longTest } from "../support/long.ts";
import { s3Error } from "../support/stores/memory-bucket.ts";
import { NO_RESPONSE, SCRIPTED_KEYS, ScriptedS3 } from "../support/stores/scripted-s3.ts";

setDefaultTimeout(300_000);
afterAll(cleanUp);
// Each test fails a node's network, store or disk.
beforeEach(declareFault);

const NODES = ["a", "b", "c"];
/** On a loaded machine, the default lease could expire and move the tenant. */
const LONG_LEASE = ["--lease", "20s"];
/** Several rounds of housekeeping, in which a wrong handover would happen. */
const OBSERVE_MS = 5_000;
const refuses: ScriptedS3["rule"] = () => s3Error(403, "AccessDenied");
const isSilent: ScriptedS3["rule"] = () => NO_RESPONSE;

/** Stores small files and a large one, and reads them through a new mount. */
async function expectWrites(cluster: TestCluster, mount: TestMount): Promise<void> {
  const source = tempDirectory("source-");
  const sizes = [100, 20_000, 200_000, 200_001, 200_002, 6_000_000];
  for (const bytes of sizes) writeFileSync(join(source, String(bytes)), randomBytes(bytes));
  await runOk("sh", ["-ec", 'cp -r "$0" "$1"; sync "$1"/*', source, join(mount.path, "copy")]);
  const reader = await TestMount.mount(cluster);
  await runOk("diff", ["-r", source, join(reader.path, "copy")]);
  await Promise.all([reader.unmount(), mount.unmount()]);
}

async function untilUnfit(cluster: TestCluster, causes: readonly (readonly string[])[]): Promise<void> {
  const reported = async () => (await cluster.report())?.nodes.map(({ unfit }) => unfit);
  await until(async () => Bun.deepEquals(await reported(), causes), `the causes ${JSON.stringify(causes)}`);
}

async function expectNamed(cluster: TestCluster, node: string, cause: string): Promise<void> {
  const { status, stderr } = await run(KISEKI, ["cluster", "status", "--cluster", cluster.file]);
  expect([status, stderr]).toEqual([1, expect.stringContaining(`node ${node} is unfit: ${cause}`)]);
  expect(cluster.node(node).log()).toContain(cause);
}

async function epochOf(cluster: TestCluster): Promise<number> {
  const report = await cluster.report();
  if (report === null) throw new Error("etcd does not respond");
  return report.tenants[0].epoch;
}

async function cutOff(names: readonly string[], isOwner: boolean, isOneWay: boolean): Promise<void> {
  const network = await TestNetwork.create([...names, "etcd", "client"]);
  const hosts = names.map((name) => network.host(name));
  const cluster = await TestCluster.start({ names, hosts, etcd: { members: 1, hosts: [network.host("etcd")] }, init: LONG_LEASE });
  const mount = await TestMount.mount(cluster, { host: network.host("client") });
  const owner = await cluster.owner();
  await cluster.untilHealthy();
  const [sick] = names.filter((name) => (name === owner) === isOwner);
  const others = [...names, "client"].filter((name) => name !== sick);
  await network.disturb([
    ...others.map((other) => [sick, other] as const),
    ...(isOneWay ? [] : others.map((other) => [other, sick] as const)),
  ]);
  await untilUnfit(
    cluster,
    names.map((name) => (name === sick ? ["network"] : [])),
  );
  await expectNamed(cluster, sick, "the other nodes cannot reach its address");
  await expectWrites(cluster, mount);
  expect((await cluster.owner()) === owner).toBe(!isOwner);
  const epoch = await epochOf(cluster);
  await network.heal();
  await cluster.untilHealthy();
  expect(await epochOf(cluster)).toBe(epoch);
  await cluster.kill();
}

test("[CLUSTER-16] an owner without its data network yields", () => cutOff(NODES, true, false));
longTest("an owner that receives packets and can send none yields", () => cutOff(NODES, true, true));
longTest("of two nodes, an owner without its data network yields", () => cutOff(["a", "b"], true, false));
longTest("of two nodes, the owner stays when the replica loses its data network", () => cutOff(["a", "b"], false, false));

longTest("[CLUSTER-28] an outvoted owner stays while it has all the mounts, and yields once one cannot reach it", async () => {
  const network = await TestNetwork.create([...NODES, "etcd", "client"]);
  const hosts = NODES.map((name) => network.host(name));
  const cluster = await TestCluster.start({ hosts, etcd: { members: 1, hosts: [network.host("etcd")] }, init: LONG_LEASE });
  const mount = await TestMount.mount(cluster, { host: network.host("client") });
  const owner = await cluster.owner();
  const local = await TestMount.mount(cluster, { host: network.host(owner) });
  await cluster.untilHealthy();
  const epoch = await epochOf(cluster);
  const replicas = NODES.filter((name) => name !== owner);
  const separate = (side: readonly string[], other: readonly string[]): Promise<void> =>
    network.disturb(side.flatMap((one) => other.flatMap((two) => [[one, two] as const, [two, one] as const])));

  await separate([owner, "client"], replicas);
  const problems = async (): Promise<string> => (await run(KISEKI, ["cluster", "status", "--cluster", cluster.file])).stderr;
  await until(async () => (await problems()).includes(`node ${owner} cannot be reached from ${replicas.join(", ")}`), "the accusations");
  await Bun.sleep(OBSERVE_MS);
  await runOk("dd", ["if=/dev/urandom", `of=${join(mount.path, "file")}`, "bs=200k", "count=1", "conv=fsync"]);
  expect(await epochOf(cluster)).toBe(epoch);

  await separate([owner], [...replicas, "client"]);
  await expectWrites(cluster, mount);
  expect(replicas).toContain(await cluster.owner());
  await network.heal();
  await local.unmount();
  await cluster.kill();
});

/** Each node reaches one bucket through a gateway of its own. */
async function startWithGateways(stack: DisposableStack): Promise<{ cluster: TestCluster; mount: TestMount; gateways: ScriptedS3[] }> {
  const gateways = NODES.map(() => stack.use(new ScriptedS3()));
  for (const gateway of gateways) gateway.bucket = gateways[0].bucket;
  const serve = (name: string): string[] => ["--s3-endpoint", gateways[NODES.indexOf(name)].endpoint];
  const cluster = await TestCluster.start({ init: [...gateways[0].args, ...LONG_LEASE], serve, env: SCRIPTED_KEYS });
  const mount = await TestMount.mount(cluster);
  await cluster.untilHealthy();
  return { cluster, mount, gateways };
}

async function loseStore(rule: ScriptedS3["rule"], isOwner: boolean): Promise<void> {
  using stack = new DisposableStack();
  const { cluster, mount, gateways } = await startWithGateways(stack);
  const owner = await cluster.owner();
  const [sick] = NODES.filter((name) => (name === owner) === isOwner);
  gateways[NODES.indexOf(sick)].rule = rule;
  await expectWrites(cluster, mount);
  await untilUnfit(
    cluster,
    NODES.map((name) => (name === sick ? ["store"] : [])),
  );
  await expectNamed(cluster, sick, "it cannot use the chunk store");
  await until(async () => (await cluster.owner()) !== sick);
  expect((await cluster.owner()) === owner).toBe(!isOwner);
  await cluster.kill();
}

test("[CLUSTER-16] an owner that the store refuses yields, and no call fails", () => loseStore(refuses, true));
longTest("an owner to which the store is silent yields, and no call fails", () => loseStore(isSilent, true));
longTest("no call fails when the store refuses a replica", () => loseStore(refuses, false));
longTest("no call fails when the store is silent to a replica", () => loseStore(isSilent, false));

longTest("[CLUSTER-17] nobody yields when the store fails for all, and returns last for the owner", async () => {
  using stack = new DisposableStack();
  const { cluster, mount, gateways } = await startWithGateways(stack);
  const [owner, epoch] = [await cluster.owner(), await epochOf(cluster)];
  for (const gateway of gateways) gateway.rule = refuses;
  await untilUnfit(cluster, [["store"], ["store"], ["store"]]);
  for (const gateway of gateways.toSpliced(NODES.indexOf(owner), 1)) gateway.rule = () => undefined;
  await Bun.sleep(OBSERVE_MS);
  gateways[NODES.indexOf(owner)].rule = () => undefined;
  await cluster.untilHealthy();
  await expectWrites(cluster, mount);
  expect(await epochOf(cluster)).toBe(epoch);
  await cluster.kill();
});

/** Makes the process's syncs hang until the result is disposed. `only` has further options of strace. */
async function hangSyncs(pid: number, only: readonly string[] = []): Promise<Disposable> {
  const inject = ["-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_enter=300s"];
  const strace = Bun.spawn(["strace", "-f", "-p", String(pid), ...only, ...inject], { stderr: "ignore" });
  await until(() => !readFileSync(`/proc/${pid}/status`, "utf8").includes("TracerPid:\t0"), "strace to attach");
  return { [Symbol.dispose]: () => strace.kill("SIGKILL") };
}

longTest("an owner whose disk hangs is replaced", async () => {
  const cluster = await TestCluster.start();
  const mount = await TestMount.mount(cluster);
  await cluster.untilHealthy();
  const sick = await cluster.owner();
  {
    using _ = await hangSyncs(cluster.node(sick).pid);
    await expectWrites(cluster, mount);
    await until(async () => (await cluster.owner()) !== sick);
  }
  await cluster.untilHealthy();
  await cluster.kill();
});

longTest("[CLUSTER-17] nobody yields while all disks are slow, and the owner does once the others have recovered", async () => {
  const cluster = await TestCluster.start({ init: LONG_LEASE });
  const mount = await TestMount.mount(cluster);
  await cluster.untilHealthy();
  const [owner, epoch] = [await cluster.owner(), await epochOf(cluster)];
  using stack = new DisposableStack();
  // Another file's sync could block the main thread, and end the lease.
  const hangs = await Promise.all(
    [...cluster.nodes.values()].map(async ({ pid, dataDir }) => ({
      pid,
      hang: stack.use(await hangSyncs(pid, ["-P", join(dataDir, "probe")])),
    })),
  );
  await untilUnfit(cluster, [["disk"], ["disk"], ["disk"]]);
  await Bun.sleep(OBSERVE_MS);
  expect(await epochOf(cluster)).toBe(epoch);
  for (const { pid, hang } of hangs) if (pid !== cluster.node(owner).pid) hang[Symbol.dispose]();
  await until(async () => (await cluster.owner()) !== owner);
  await expectNamed(cluster, owner, "its metadata disk hangs or fails");
  await expectWrites(cluster, mount);
  stack.dispose();
  await cluster.kill();
});
