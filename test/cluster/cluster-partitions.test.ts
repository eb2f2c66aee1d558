/**
 * Network faults in a cluster: partitions of a few seconds in one or both directions, packet loss, and a frozen owner. An application
 * writes through one mount and reads through a mount on another host. It sees no errors and no stale data, and continues after the fault.
 * KISEKI_TEST_PARTITIONS sets the number of faults (default 18, each kind once). KISEKI_TEST_SEED repeats a run.
 */

import { afterAll, expect, test } from "bun:test";
import { existsSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { howToRepeat, PARTITIONS, SEED } from "../random/settings.ts";
import { TestCluster } from "../support/cluster/test-cluster.ts";
import { TestNetwork } from "../support/cluster/test-network.ts";
import { until } from "../support/deadline.ts";
import { cleanUp, run, TestMount, tempDirectory } from "../support/harness.ts";

const NODES = ["a", "b", "c"];
const MEMBERS = ["x", "y", "z"];
const CLIENT = "client";
/** Longer than an owner's lease in etcd, shorter than a mount's with its node. */
const FAULT_MS = 3_500;
/** The application runs at full speed for this long at either end of a partition, so that the change meets requests in flight. */
const EDGE_MS = 200;
/** Between the edges, the cluster only waits for its timers, and the application pauses after each iteration. */
const PAUSE_SECONDS = 0.15;
const LOSS_PERCENT = 5;
/** In each direction. */
const DELAY_MS = 100;
const TIMEOUT_MS = 120_000 + PARTITIONS * 30_000;

type Who = "client" | "owner" | "replica" | "etcd";
const PAIRS: readonly (readonly [Who, Who])[] = [
  ["owner", "etcd"],
  ["client", "owner"],
  ["owner", "replica"],
  ["replica", "etcd"],
  ["client", "replica"],
];
const WAYS = ["there", "back", "both"] as const;

/** Writes its iteration count to a file, until a stop file exists. */
const PROGRAM = `
import os, sys, time
here, there, count, slow, stop = sys.argv[1:]
n = 0
while not os.path.exists(stop):
    n += 1
    with open(f"{here}/content", "w") as file: file.write(str(n))
    with open(f"{there}/content") as file: seen = file.read()
    if seen != str(n): sys.exit(f"{n} was written, and {seen} is read elsewhere")
    open(f"{here}/name-{n}", "x").close()
    if n > 1: os.unlink(f"{here}/name-{n - 1}")
    names = sorted(name for name in os.listdir(there) if name.startswith("name-"))
    if names != [f"name-{n}"]: sys.exit(f"after {n} there is {names}")
    with open(count + ".new", "w") as file: file.write(str(n))
    os.rename(count + ".new", count)
    if os.path.exists(slow): time.sleep(${PAUSE_SECONDS})
`;

afterAll(cleanUp);

test(
  `[CLUSTER-3] ${PARTITIONS} network faults: no acknowledged write is lost, no read is stale, and applications continue`,
  async () => {
    console.log(howToRepeat("cluster-partitions"));
    const network = await TestNetwork.create([...NODES, ...MEMBERS, CLIENT, "reader"]);
    const hosts = (names: readonly string[]) => names.map((name) => network.host(name));
    const cluster = await TestCluster.start({ names: NODES, hosts: hosts(NODES), etcd: { hosts: hosts(MEMBERS) } });
    const mount = await TestMount.mount(cluster, { host: network.host(CLIENT) });
    const reader = await TestMount.mount(cluster, { host: network.host("reader") });
    const directory = tempDirectory("partitions-");
    const [count, slow, stop] = [join(directory, "count"), join(directory, "slow"), join(directory, "stop")];
    const program = run("python3", ["-c", PROGRAM, mount.path, reader.path, count, slow, stop], { timeoutMs: TIMEOUT_MS });
    let ended = false;
    const end = (): void => {
      ended = true;
    };
    program.then(end, end);
    const rounds = (): number => (existsSync(count) ? Number(readFileSync(count, "utf8")) : 0);
    const goesOn = async (after: string): Promise<void> => {
      const before = rounds();
      await until(async () => ended || rounds() > before + 3, `the program to go on after ${after}`);
    };
    await goesOn("its start");

    for (let i = 0; i < PARTITIONS; i++) {
      const round = Math.floor(i / (PAIRS.length + 1));
      // The fault must meet the owner that it names.
      await cluster.pinTenants();
      const owner = await cluster.owner();
      const pair = PAIRS[i % (PAIRS.length + 1)];
      let what: string;
      let end = async (): Promise<void> => await network.heal();
      if (pair !== undefined) {
        const who = { client: [CLIENT], owner: [owner], replica: NODES.filter((name) => name !== owner).slice(0, 1), etcd: MEMBERS };
        // Three rounds cover every direction.
        const way = WAYS[(i + round + SEED) % WAYS.length];
        const there = who[pair[0]].flatMap((from) => who[pair[1]].map((to) => [from, to] as const));
        const back = there.map(([from, to]) => [to, from] as const);
        what = `${pair.join(" and ")} apart, ${way}`;
        await network.disturb([...(way === "back" ? [] : there), ...(way === "there" ? [] : back)]);
      } else if (round % 3 === 0) {
        what = "the owner frozen";
        cluster.node(owner).freeze();
        end = async () => cluster.node(owner).resume();
      } else {
        what = round % 3 === 1 ? `${LOSS_PERCENT} % of packets lost` : `client ${2 * DELAY_MS} ms away, ${LOSS_PERCENT} % of packets lost`;
        const near = round % 3 === 1 ? null : await network.delay(CLIENT, DELAY_MS);
        await network.disturb([], LOSS_PERCENT);
        end = async () => {
          await network.heal();
          await near?.();
        };
      }
      const before = rounds();
      await Bun.sleep(EDGE_MS);
      if (pair !== undefined) writeFileSync(slow, "");
      await Bun.sleep(FAULT_MS - 2 * EDGE_MS);
      rmSync(slow, { force: true });
      await Bun.sleep(EDGE_MS);
      console.log(`${what}: ${rounds() - before} rounds meanwhile`);
      await end();
      await goesOn(what);
    }
    writeFileSync(stop, "");
    const { status, stderr } = await program;
    expect({ status, stderr }).toEqual({ status: 0, stderr: "" });
    await cluster.untilHealthy();
    await reader.unmount();
    await mount.unmount();
  },
  TIMEOUT_MS,
);
