import { expect, test } from "bun:test";
import { createHash } from "node:crypto";
import { ServerRing } from "./server-ring.ts";

const idOf = (n: number): Uint8Array => createHash("sha256").update(`chunk ${n}`).digest();
/** Eight servers on each node. */
const serversOf = (count: number) => Array.from({ length: count }, (_, i) => ({ name: `node${i >> 3}:${9101 + (i & 7)}` }));
const IDS = Array.from({ length: 20_000 }, (_, n) => idOf(n));

function tally(names: readonly (string | undefined)[]): number[] {
  return [...Map.groupBy(names, (name) => name).values()].map(({ length }) => length);
}

test("[CLUSTER-10] the ranking is that of every other release", () => {
  const rankings = [3, 20, 2_000].map((count) => {
    const ring = new ServerRing(serversOf(count));
    return IDS.slice(0, 1_000).map((id) => ring.best(id)?.name);
  });
  expect(rankings.map((names) => names.slice(0, 2))).toEqual([
    ["node0:9102", "node0:9103"],
    ["node1:9105", "node0:9103"],
    ["node25:9108", "node201:9108"],
  ]);
  expect(createHash("sha256").update(rankings.join()).digest("hex")).toBe(
    "c9477099c1bf990f5464cfbfa7a3ff1915aea3211c54a2ff68196fb2baab9321",
  );
});

test("[CLUSTER-10] the order of the list does not matter", () => {
  const [ring, reversed] = [new ServerRing(serversOf(100)), new ServerRing(serversOf(100).reverse())];
  const ids = IDS.slice(0, 1_000);
  expect(ids.map((id) => reversed.best(id))).toEqual(ids.map((id) => ring.best(id)));
});

test.each([2, 6, 20, 2_000])("%p servers get equal shares, within the variation of chance", (count) => {
  const ring = new ServerRing(serversOf(count));
  const shares = tally(IDS.map((id) => ring.best(id)?.name));
  const mean = IDS.length / count;
  const chiSquared = shares.reduce((sum, share) => sum + (share - mean) ** 2 / mean, (count - shares.length) * mean);
  expect(chiSquared).toBeLessThan(count + 4 * Math.sqrt(2 * count));
});

test("[CLUSTER-11] a server's chunks spread over all others, whether it is skipped or unlisted, and no other chunk moves", () => {
  const [gone, ...others] = serversOf(20);
  const [ring, smaller] = [new ServerRing([gone, ...others]), new ServerRing(others)];
  const moved = IDS.filter((id) => ring.best(id) !== smaller.best(id));
  expect(moved).toEqual(IDS.filter((id) => ring.best(id) === gone));
  expect(moved.map((id) => ring.best(id, (server) => server !== gone))).toEqual(moved.map((id) => smaller.best(id)));
  const shares = tally(moved.map((id) => smaller.best(id)?.name));
  expect(shares.length).toBe(19);
  expect(Math.max(...shares)).toBeLessThan((1.5 * moved.length) / 19);
  expect(ring.best(idOf(0), () => false)).toBeNull();
});
