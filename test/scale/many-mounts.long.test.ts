/** One tenant with thousands of simulated mounts, on a cluster of two nodes with a chunk server each. */
import { afterAll, expect, test } from "bun:test";
import { join } from "node:path";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { TestNetwork } from "../support/cluster/test-network.ts";
import { until } from "../support/deadline.ts";
import { cleanEnvironment, cleanUp, KISEKI, onCleanUp, runOk, TestMount } from "../support/harness.ts";
import { issueGrantFile } from "../support/node/grants.ts";
import { Locker } from "../support/posix/locker.ts";

/** Each has its own address and grant. */
const RACKS = ["r1", "r2"];
const MOUNTS_PER_RACK = 2_500;

afterAll(cleanUp);

test(`[NODE-6] a tenant has ${RACKS.length * MOUNTS_PER_RACK} mounts, each connected to every chunk server, and they survive a failover`, async () => {
  const network = await TestNetwork.create(["storage", ...RACKS]);
  const storage = network.host("storage");
  const cluster = await TestCluster.start({
    names: ["a", "b"],
    hosts: [storage, storage],
    etcd: { hosts: [storage, storage, storage] },
    serve: () => ["--chunk-servers", "1", "--log-level", "warn"],
    // Clients and nodes share this machine's processors.
    init: ["--lease", "30s"],
  });
  const real = await TestMount.mount(cluster);
  const credentials = await cluster.credentials("t");
  const racks: ((what: "all" | "sessions") => Promise<string>)[] = [];
  for (const name of RACKS) {
    const { file } = await issueGrantFile(cluster.node("a"), credentials);
    const program = [process.execPath, join(import.meta.dir, "simulated-mounts.ts"), cluster.addr, file, String(MOUNTS_PER_RACK)];
    const child = Bun.spawn([...network.host(name).via, ...program], { env: cleanEnvironment(), stdio: ["pipe", "pipe", "inherit"] });
    const end = () => child.kill("SIGKILL");
    onCleanUp({ end, endNow: end });
    const output = child.stdout.getReader();
    const line = async () => Buffer.from((await output.read()).value ?? []).toString();
    expect(await line()).toBe(`${MOUNTS_PER_RACK}\n`);
    racks.push(async (what) => {
      child.stdin.write(`${what}\n`);
      await child.stdin.flush();
      return await line();
    });
  }

  await runOk("bash", ["-ec", "head -c 20000000 /dev/urandom > file; sync file"], { cwd: real.path });
  const other = await TestMount.mount(cluster);
  await runOk("cmp", [join(real.path, "file"), join(other.path, "file")]);
  for (const askAgain of racks) expect(await askAgain("all")).toBe(`${MOUNTS_PER_RACK}\n`);
  const status = JSON.parse(await runOk(KISEKI, ["status", "--data-addr", cluster.addr, "--credentials", credentials, "--json"]));
  expect(status.tenants[0].clients).toBe(RACKS.length * MOUNTS_PER_RACK + 2);

  const locker = new Locker();
  expect(await locker.all(`open f ${join(real.path, "locked")} O_RDWR`, "flock f ex", "write f kept")).toEqual(["ok", "ok", "4"]);
  const owner = await cluster.owner();
  await cluster.node(owner).kill();
  await until(async () => (await cluster.owner()) !== owner, "the failover");
  const failedOverAtMs = performance.now();
  expect(await Promise.all(racks.map((ask) => ask("sessions")))).toEqual(RACKS.map(() => `${MOUNTS_PER_RACK}\n`));
  console.log(`all mounts were served ${Math.round((performance.now() - failedOverAtMs) / 1_000)} s after the failover`);
  expect(await locker.all("fsync f", "close f")).toEqual(["ok", "ok"]);
  expect(await runOk("cat", [join(other.path, "locked")])).toBe("kept");
  await locker.end();
}, 1_800_000);
