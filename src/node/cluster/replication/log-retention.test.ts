import { expect, test } from "bun:test";
import { MIB } from "#common/protocol/limits.ts";
import { LogRetention } from "./log-retention.ts";
import { LogSize } from "./log-size.ts";

const QUOTA_MIB = 2_048;
const LIVE = { "node/b": "b:1", "copying/b": "" };
const COPYING = { ...LIVE, "copying/b": "t/n" };

/** The owner writes `rate` deltas of 1 MiB in each round. `replica` gives node b's newest delta and its keys. */
function simulate(rate: number, replica: (round: number) => [seq: number, keys: object]): { mostMib: number; isComplete: boolean } {
  let keys: Record<string, string> = {};
  const state = {
    text: (key: string) => keys[key] ?? null,
    below: (start: string) => Object.entries(keys).filter(([key]) => key.startsWith(start)),
  };
  const retention = new LogRetention({ node: "a", state, replicasOf: () => ["a", "b"], logger: { warn: () => undefined } });
  const log = { tenant: "t", namespace: "n", size: new LogSize() };
  let [last, base, mostMib, isComplete] = [1, 1, 0, true];
  for (let round = 0; round < 400; round++) {
    for (let i = 0; i < rate && !log.size.isAtLimit; i++) log.size.add(++last, MIB);
    const [seq, more] = replica(round);
    keys = { "ns/t/n": "m", "base/t/n": `${base}`, "has/a/t/n": `${last} m`, "has/b/t/n": `${seq} m`, ...more };
    base = Math.max(base, retention.plan([log], QUOTA_MIB * MIB).get(log));
    log.size.truncated(base);
    mostMib = Math.max(mostMib, last - base);
    isComplete &&= seq === 0 || seq >= base;
  }
  return { mostMib, isComplete };
}

test("[CLUSTER-15] a replica that is down, stalled or waiting for a copy holds back 32 MiB", () => {
  for (const replica of [
    [1, {}],
    [1, LIVE],
    [0, LIVE],
  ])
    expect(simulate(1, () => replica).mostMib).toBeWithin(32, 35);
});

test("[CLUSTER-15] a slow replica holds back a quarter of etcd's quota, and a copy half", () => {
  expect(simulate(10, (round) => [1 + round, LIVE]).mostMib).toBeWithin(500, 525);
  expect(simulate(10, () => [0, COPYING]).mostMib).toBeWithin(1_020, 1_025);
  // An earlier release may be copying.
  expect(simulate(10, () => [0, { "node/b": "b:1" }]).mostMib).toBeWithin(500, 525);
});

test("a replica that keeps up with a burst, or catches up after a long copy, keeps its log", () => {
  expect(simulate(100, (round) => [1 + 100 * round, LIVE]).isComplete).toBe(true);
  const copying = (round: number) => (round < 90 ? [0, COPYING] : [1 + Math.min(20 * (round - 90), 10 * round), LIVE]);
  expect(simulate(10, copying).isComplete).toBe(true);
});

test("[CLUSTER-15] four owners with a slow replica share that quarter, also if the replica has just fetched a copy", () => {
  const owners = { "owner/t": "a", "owner/u": "c", "owner/v": "d", "owner/w": "e" };
  expect(simulate(10, (round) => [1 + round, { ...LIVE, ...owners }]).mostMib).toBeWithin(120, 140);
  expect(simulate(5, (round) => [1 + round, { ...(round < 3 ? COPYING : LIVE), ...owners }]).mostMib).toBeWithin(120, 140);
});

test("[CLUSTER-9] a corrupt owner keeps the whole log for its last intact replica, and takes no writes beyond half of the quota", () => {
  const corruptOwner = { "corrupt/a/t/n": "" };
  const held = simulate(10, () => [1, corruptOwner]);
  expect(held.isComplete).toBe(true);
  expect(held.mostMib).toBeWithin(1_020, 1_040);
  expect(simulate(1, () => [1, { ...corruptOwner, "corrupt/b/t/n": "" }]).mostMib).toBeWithin(32, 35);
});
