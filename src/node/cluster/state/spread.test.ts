import { expect, test } from "bun:test";
import { Key } from "../layout/key-layout.ts";
import { TestKeys } from "../testing/known-keys.ts";
import { areHomesUneven, planSpread } from "./spread.ts";

const NODES = ["a", "b", "c"];

function plan(keys: TestKeys, replicas = NODES): string[] {
  const changes = planSpread(keys, () => replicas);
  expect(areHomesUneven(keys, () => replicas)).toBe(changes.length > 0);
  return changes.map(({ tenant, from, to }) => `${tenant}:${from}${to}`);
}

test.each([
  ["", []],
  ["aabc", []],
  ["aaa", ["t0:ab", "t1:ac"]],
  ["aaabbb", ["t3:bc", "t0:ac"]],
])("[CLUSTER-24] the homes %p are evened out by %j", (homes, changes) => {
  expect(plan(new TestKeys(NODES, homes))).toEqual(changes);
});

test("[CLUSTER-24] the homes count, and not the owners", () => {
  expect(plan(new TestKeys(NODES, "aaa", "abc"))).toEqual([]);
});

test("[CLUSTER-24] only a running, undrained replica with an intact copy gets a home", () => {
  const planWith = (key: string, text: string | null): string[] => {
    const keys = new TestKeys(NODES, "aaa");
    keys.set(Key.ns("t0", "default"), "00");
    keys.set(key, text);
    return plan(keys);
  };
  expect(plan(new TestKeys(NODES, "aaa"), ["a", "c"])).toEqual(["t0:ac"]);
  expect(planWith(Key.node("b"), null)).toEqual(["t0:ac"]);
  expect(planWith(Key.drain("b"), "")).toEqual(["t0:ac"]);
  expect(planWith(Key.corrupt("b", "t0", "default"), "")).toEqual(["t1:ab", "t0:ac"]);
  expect(planWith(Key.shredded("t0"), "")).toEqual(["t1:ab"]);
});
