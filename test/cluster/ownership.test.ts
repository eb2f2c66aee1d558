/** A tenant never has two owners. Members.pass checks after every step that a serving node holds the tenant's key in etcd. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import type { MemberState } from "../simulator/cluster/etcd/model.ts";
import { ETCD_3_4_23, ETCD_VERSIONS } from "../simulator/cluster/etcd/versions.ts";
import { cleanUp } from "../support/resources.ts";
import { ETCD_MEMBERS, Members, NODES, TENANT } from "./members.ts";

setDefaultTimeout(600_000);
afterAll(cleanUp);

const RANDOM_RUNS = process.env.KISEKI_TEST_LONG === undefined ? 2 : 50;
const FAULTS_PER_RUN = 40;

function pick<T>(choices: readonly T[]): T {
  return choices[Math.floor(Math.random() * choices.length)] as T;
}

test("[CLUSTER-3] an owner that was cut off from etcd does not serve under the next owner's key", async () => {
  await using cluster = new Members(ETCD_3_4_23);
  let owner = await cluster.start();
  for (let outageMs = 8_000; outageMs < 12_000; outageMs += 500) {
    for (const path of Object.values(cluster.network.route(owner))) path.hold();
    await cluster.pass(outageMs);
    const next = await cluster.untilServed(owner);
    cluster.heal();
    await cluster.pass(5_000);
    expect(cluster.serving).toEqual([next]);
    owner = next;
  }
});

test("a node that has released a tenant does not serve it again while its watch lags", async () => {
  await using cluster = new Members(ETCD_3_4_23);
  const owner = await cluster.start();
  const { requests, events } = cluster.network.route(owner);
  // The node sees a drain and its end, and not the deletion of its key.
  requests.hold();
  await cluster.write(`drain/${owner}`);
  await cluster.write(`drain/${owner}`, null);
  await cluster.pass(100);
  events.hold();
  requests.release();
  const next = await cluster.untilServed(owner);
  await cluster.pass(10_000);
  expect(cluster.serving).toEqual([next]);
});

test("keep-alives that a deposed leader of etcd confirms do not extend the lease", async () => {
  for (const _ of ETCD_MEMBERS) {
    await using cluster = new Members(ETCD_3_4_23);
    const owner = await cluster.start();
    // By now all nodes have found the leader.
    await cluster.pass(5_000);
    cluster.network.route(owner).events.hold();
    cluster.model.setState(cluster.model.leader ?? 0, "deposed");
    await cluster.pass(10_000);
    cluster.heal();
    await cluster.untilServed();
  }
});

test("a node whose watch is at a lagging member of etcd moves to another", async () => {
  await using cluster = new Members(ETCD_3_4_23);
  await cluster.start();
  for (const lagging of ETCD_MEMBERS) {
    cluster.model.setState(lagging, "lagging");
    await cluster.write("any");
    const { revision } = cluster.model.store;
    await cluster.pass(15_000);
    expect(NODES.filter((node) => cluster.member(node).ledgers.revision < revision)).toEqual([]);
    cluster.heal();
  }
});

test("an owner that reloads a tenant first learns of its own changes, however late its watch is", async () => {
  await using cluster = new Members(ETCD_3_4_23);
  const owner = await cluster.start();
  const { logs, ownership } = cluster.member(owner);
  cluster.network.route(owner).events.hold();
  logs.log(TENANT, "new");
  await cluster.pass(100);
  ownership.lose(TENANT);
  expect(await cluster.untilServed()).toBe(owner);
  expect(logs.namespaces(TENANT)).toEqual(["new"]);
});

test("[CLUSTER-3] random faults of etcd and its network never give a tenant two owners, and it is served when they end", async () => {
  const states: MemberState[] = ["up", "up", "up", "down", "frozen", "lagging", "deposed"];
  for (let run = 0; run < RANDOM_RUNS; run++)
    for (const version of ETCD_VERSIONS) {
      await using cluster = new Members(version);
      await cluster.start();
      const someNode = (): string => pick([...cluster.serving, ...cluster.serving, ...NODES]);
      const paths = () => Object.values(cluster.network.route(someNode()));
      const undrain = async (): Promise<void> => {
        for (const node of NODES) await cluster.write(`drain/${node}`, null);
      };
      const faults: (() => unknown)[] = [
        () => pick(paths()).hold(),
        () => paths().map((path) => path.hold()),
        () => pick(paths()).release(),
        () => cluster.model.setState(pick(ETCD_MEMBERS), pick(states)),
        () => cluster.write(`drain/${someNode()}`),
        () => cluster.failingHosts.add(someNode()),
        undrain,
        () => cluster.heal(),
        () => cluster.heal(),
      ];
      for (let i = 0; i < FAULTS_PER_RUN; i++) {
        await pick(faults)();
        await cluster.pass(Math.random() * pick([50, 500, 3_000, 12_000]));
      }
      cluster.heal();
      await undrain();
      await cluster.pass(10_000);
      expect(await cluster.untilServed()).toBeOneOf([...NODES]);
    }
});
