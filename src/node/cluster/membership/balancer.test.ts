import { afterEach, beforeEach, expect, jest, test } from "bun:test";
import { Key } from "../layout/key-layout.ts";
import type { KnownKeys } from "../state/read-keys.ts";
import { Balancer } from "./balancer.ts";
import { Successors } from "./successors.ts";

const NODES = ["a", "b", "c"];
const ROUND_MS = 2_000;
const nothing = (): void => undefined;

beforeEach(() => void jest.useFakeTimers());
afterEach(() => void jest.useRealTimers());

class Site {
  readonly moved: string[] = [];
  readonly unsteady = new Set<string>();
  readonly balancers: Balancer[];
  doMovesFail = false;
  readonly #keys = new Map(NODES.map((node) => [Key.node(node), node]));

  /** Each letter of `owners` is the owner of one tenant. */
  constructor(owners: string) {
    const keys = this.#keys;
    for (const [index, owner] of [...owners].entries()) keys.set(Key.owner(`t${index}`), owner);
    const state: KnownKeys = {
      text: (key) => keys.get(key) ?? null,
      modRevision: () => 0,
      *below(start) {
        for (const [key, text] of keys) if (key.startsWith(start)) yield [key.slice(start.length), text];
      },
    };
    const moveTo = async (tenant: string, successor: string): Promise<void> => {
      this.moved.push(tenant);
      // The other nodes decide before they see this move.
      await Promise.resolve();
      if (!this.doMovesFail) keys.set(Key.owner(tenant), successor);
    };
    const fitness = { isSteady: (node: string) => !this.unsteady.has(node), isPoorChoice: () => false };
    const logger = { info: nothing, warn: nothing, error: nothing };
    const common = { state, fitness, logger, ownership: { moveTo }, replicasOf: () => NODES, mustWait: () => false };
    this.balancers = NODES.map((node) => new Balancer({ ...common, node, successors: new Successors(state) }));
  }

  get loads(): number[] {
    return NODES.map((node) => [...this.#keys].filter(([key, owner]) => key.startsWith(Key.owner.below()) && owner === node).length);
  }

  async pass(rounds: number): Promise<void> {
    for (let round = 0; round < rounds; round++) {
      jest.advanceTimersByTime(ROUND_MS);
      const before = this.moved.length;
      await Promise.all(this.balancers.map((balancer) => balancer.round()));
      expect(this.moved.length - before).toBeLessThanOrEqual(1);
    }
  }
}

test.each([
  ["a", [1, 0, 0], 0],
  ["aabc", [2, 1, 1], 0],
  ["a".repeat(45), [15, 15, 15], 30],
  [`${"ab".repeat(22)}a`, [15, 15, 15], 15],
])("[CLUSTER-18] the owners %s settle at %j after %d moves", async (owners, loads, moves) => {
  const site = new Site(owners);
  await site.pass(100);
  expect([site.loads, site.moved.length]).toEqual([loads, moves]);
});

test("[CLUSTER-18] the least busy tenant moves first", async () => {
  const site = new Site("aaa");
  for (const tenant of ["t0", "t0", "t1"]) site.balancers[0].noteRequest(tenant);
  await site.pass(10);
  expect(site.moved).toEqual(["t2", "t1"]);
});

test("a new tenant stays with the contacted node unless another owns fewer", () => {
  const firstOwners = (owners: string) => new Site(owners).balancers.map((balancer) => balancer.firstOwner("new"));
  expect([firstOwners(""), firstOwners("ab")]).toEqual([NODES, ["c", "c", "c"]]);
});

test("[CLUSTER-17] a node that is not steady gets no tenant", async () => {
  const site = new Site("aaaaaa");
  site.unsteady.add("b");
  await site.pass(20);
  expect(site.loads).toEqual([3, 0, 3]);
});

test("a node that keeps rejoining waits longer for tenants", async () => {
  const site = new Site("aabb");
  for (let join = 0; join < 4; join++) for (const balancer of site.balancers) balancer.changed(Key.node.kind, "c");
  await site.pass(29);
  expect(site.loads).toEqual([2, 2, 0]);
  await site.pass(2);
  expect(site.loads).toEqual([1, 2, 1]);
});

test("a successor that fails to take tenants is tried less and less often", async () => {
  const site = new Site("aab");
  site.doMovesFail = true;
  await site.pass(300);
  expect(site.moved).toHaveLength(7);
});
