import { expect, test } from "bun:test";
import { candidatesOf, type FabricCandidate, offeredPairs } from "./fabric-candidates.ts";

const ports = { places: () => [0, 0, 1].map((order, i) => ({ source: `mlx5_${i}`, order })) };

function routes(domains: string[], worker: number, failed: FabricCandidate[] = []): string[] {
  const offers = domains.map((domain) => ({ provider: "verbs", domain }));
  const pairs = offeredPairs(ports, "verbs", 0, null, offers, []);
  return candidatesOf(pairs, failed, worker).map(({ source, domain }) => `${source}>${domain}`);
}

test("workers rotate among the best ports, and the others stay behind", () => {
  expect(routes(["a"], 0)).toEqual(["mlx5_0>a", "mlx5_1>a", "mlx5_2>a"]);
  expect(routes(["a"], 1)).toEqual(["mlx5_1>a", "mlx5_0>a", "mlx5_2>a"]);
  expect(routes(["a"], 2)).toEqual(routes(["a"], 0));
  expect(routes([], 3)).toEqual([]);
});

test("each port tries the server's of the same number first", () => {
  expect(routes(["a", "b"], 1).slice(0, 4)).toEqual(["mlx5_1>b", "mlx5_1>a", "mlx5_0>a", "mlx5_0>b"]);
});

test("[FABRIC-3] a route that failed at the start comes last, unless the server has other domains by now", () => {
  const failed = [{ provider: "verbs", source: "mlx5_0", domain: "a" }];
  expect(routes(["a"], 0, failed)).toEqual(["mlx5_1>a", "mlx5_2>a", "mlx5_0>a"]);
  expect(routes(["b"], 0, failed)).toEqual(["mlx5_0>b", "mlx5_1>b", "mlx5_2>b"]);
});

test("a server that lacks a provider is reached by its substitute, or gives a reason", () => {
  const problems: string[] = [];
  const offers = [{ provider: "tcp;ofi_rxm", domain: "lo" }];
  expect(offeredPairs(ports, "net", 0, null, offers, problems)[0]).toMatchObject({ provider: "tcp;ofi_rxm", domains: ["lo"] });
  expect(offeredPairs(ports, "cxi", 0, null, offers, problems)).toEqual([]);
  expect(problems).toEqual(["cxi: the storage node does not offer it"]);
});
