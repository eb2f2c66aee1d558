import { expect, test } from "bun:test";
import type { NodeHealth } from "../state/node-health.ts";
import { isImprovement, isIsolated } from "./policy.ts";

const FIT: NodeHealth = {
  faults: [],
  symptoms: [],
  silentPeers: [],
  cutOffFrom: [],
  hasClients: false,
  wantedOwners: [],
  isOnProbation: false,
};

// Each letter is a node. The columns are each node's silent peers, the nodes with clients, and the isolated nodes.
test.each<[string, Record<string, string>, string, string]>([
  ["one of three is cut off, with a client", { a: "bc", b: "a", c: "a" }, "a", "a"],
  ["one accepts no connections", { a: "", b: "a", c: "a" }, "", "a"],
  ["one opens no connections", { a: "bc", b: "", c: "" }, "a", ""],
  ["one link is cut", { a: "b", b: "a", c: "" }, "b", ""],
  ["two of five are cut off", { a: "cde", b: "cde", c: "ab", d: "ab", e: "ab" }, "", "ab"],
  ["two nodes without clients", { a: "b", b: "a" }, "", ""],
  ["two nodes, both with clients", { a: "b", b: "a" }, "ab", ""],
  ["two nodes, one with clients", { a: "b", b: "a" }, "b", "a"],
  ["clients alone depose nobody", { a: "", b: "" }, "b", ""],
])("[CLUSTER-16] isolation: %s", (_, silent, withClients, isolated) => {
  const health = new Map(
    Object.entries(silent).map(([node, peers]) => [node, { ...FIT, silentPeers: [...peers], hasClients: withClients.includes(node) }]),
  );
  expect(Object.keys(silent).filter((node) => isIsolated(health, node))).toEqual([...isolated]);
});

// Node a is cut off from b and c. The columns are what a and b report, and whether a is isolated.
test.each<[string, Partial<NodeHealth>, Partial<NodeHealth>, boolean]>([
  ["has all its clients", { wantedOwners: ["a"] }, { wantedOwners: [] }, false],
  ["has all its clients, and so has b", { wantedOwners: ["a"] }, { wantedOwners: ["b"], hasClients: true }, false],
  ["has a client, and another looks for it at b", { wantedOwners: ["a"] }, { wantedOwners: ["a"], hasClients: true }, true],
  ["only redirects clients", { wantedOwners: ["b"], hasClients: true }, { wantedOwners: [] }, true],
  ["has no clients", { wantedOwners: [] }, { wantedOwners: [] }, true],
])("[CLUSTER-28] an outvoted node that %s", (_, a, b, isolated) => {
  const health = new Map([
    ["a", { ...FIT, silentPeers: ["b", "c"], ...a }],
    ["b", { ...FIT, silentPeers: ["a"], ...b }],
    ["c", { ...FIT, silentPeers: ["a"], wantedOwners: [] }],
  ]);
  expect([...health.keys()].filter((node) => isIsolated(health, node))).toEqual(isolated ? ["a"] : []);
});

test.each<[string[], string[], string[], boolean]>([
  [[], [], [], false],
  [["disk"], [], [], true],
  [["disk"], [], ["disk"], false],
  [["disk"], [], ["store"], true],
  [["disk"], ["store"], [], false],
  [["corrupt"], ["corrupt"], [], false],
  [["network", "store"], ["store"], ["store"], true],
])("[CLUSTER-17] an owner with %j yields to a node with the faults %j and the symptoms %j: %p", (own, faults, symptoms, yields) => {
  expect(isImprovement(own, { faults, symptoms })).toBe(yields);
});
