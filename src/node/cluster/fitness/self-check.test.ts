import { expect, test } from "bun:test";
import type { NodeHealth } from "../state/node-health.ts";
import type { FreeSpace } from "./disk-checks.ts";
import { SelfCheck, TICK_MS } from "./self-check.ts";

const works = (): Promise<void> => Promise.resolve();
const fails = (): Promise<void> => Promise.reject(new Error("EIO"));
const hangs = (): Promise<void> => new Promise(() => undefined);

/** Node a of three. */
class Checked {
  disk = works;
  store = works;
  ping = works;
  space: FreeSpace = "enough";
  readonly #health = new Map<string, NodeHealth>();
  readonly check = new SelfCheck({
    node: "a",
    peers: () => ["b", "c"],
    ping: () => this.ping(),
    health: () => this.#health,
    ownerOf: (tenant) => (tenant === "own" ? "a" : "b"),
    syncDisk: () => this.disk(),
    freeSpace: () => this.space,
    store: () => ({ isSuspect: false, checkCommon: () => this.store() }),
  });

  setPeerReports(report: Partial<NodeHealth>): void {
    for (const peer of ["b", "c"]) this.#health.set(peer, { ...this.check.report, ...report });
  }

  async pass(ticks: number, tickMs = TICK_MS): Promise<NodeHealth> {
    for (let tick = 0; tick < ticks; tick++) {
      this.check.tick(tickMs);
      await new Promise((resolve) => setImmediate(resolve));
    }
    return this.check.report;
  }
}

test.each([hangs, fails])("[CLUSTER-16] a bad disk is first a symptom, and then a fault: %p", async (disk) => {
  const node = Object.assign(new Checked(), { disk });
  expect(await node.pass(4)).toMatchObject({ faults: [], symptoms: ["disk"] });
  expect((await node.pass(7)).faults).toEqual([]);
  expect((await node.pass(1)).faults).toEqual(["disk"]);
});

test("a nearly full disk is a symptom, and a full one a fault", async () => {
  const node = new Checked();
  node.space = "low";
  expect(await node.pass(60)).toMatchObject({ faults: [], symptoms: ["space"] });
  node.space = "none";
  expect((await node.pass(10)).faults).toEqual(["space"]);
});

test("[CLUSTER-17] a node probes the store as soon as another has trouble with it", async () => {
  const node = Object.assign(new Checked(), { store: hangs });
  expect((await node.pass(5)).symptoms).toEqual([]);
  node.setPeerReports({ symptoms: ["store"] });
  expect((await node.pass(3)).symptoms).toEqual(["store"]);
});

test("[CLUSTER-17] a node without CPU time is not unfit, and accuses no peer", async () => {
  const node = Object.assign(new Checked(), { disk: hangs, store: hangs, ping: fails });
  node.setPeerReports({ silentPeers: ["a"], symptoms: ["store"] });
  expect(await node.pass(100, 1.5 * TICK_MS)).toMatchObject({ faults: [], silentPeers: [], cutOffFrom: [] });
});

test("[CLUSTER-17] missed pings do not count while a node admits mounts", async () => {
  const node = new Checked();
  node.setPeerReports({ silentPeers: ["a"] });
  for (let mount = 0; mount < 50; mount++) {
    node.check.network.noteClientConnection();
    expect((await node.pass(2)).faults).toEqual([]);
  }
  expect(await node.pass(3)).toMatchObject({ faults: ["network"], cutOffFrom: ["b", "c"] });
});

test("[CLUSTER-28] only recent requests during a network fault show where the clients are", async () => {
  const node = new Checked();
  node.check.network.noteClientRequest("own");
  expect((await node.pass(1)).wantedOwners).toEqual([]);
  node.ping = hangs;
  node.check.network.noteClientConnection();
  expect((await node.pass(4)).wantedOwners).toEqual([]);
  for (const tenant of ["other", "own"]) node.check.network.noteClientRequest(tenant);
  expect(await node.pass(1)).toMatchObject({ silentPeers: [], wantedOwners: ["a", "b"] });
  expect((await node.pass(14)).wantedOwners).toEqual(["a", "b"]);
  expect((await node.pass(1)).wantedOwners).toEqual([]);
});

test("[CLUSTER-28] a node that still reaches its accusers reports its clients too", async () => {
  const node = new Checked();
  node.setPeerReports({ silentPeers: ["a"] });
  node.check.network.noteClientRequest("own");
  expect((await node.pass(1)).wantedOwners).toEqual(["a"]);
});

test("[CLUSTER-17] each relapse doubles the probation", async () => {
  const node = new Checked();
  for (const ticks of [600, 1_200]) {
    node.disk = fails;
    await node.pass(12);
    node.disk = works;
    expect(await node.pass(ticks - 1)).toMatchObject({ faults: [], symptoms: [], isOnProbation: true });
    expect((await node.pass(5)).isOnProbation).toBe(false);
  }
});
