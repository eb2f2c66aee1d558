import { expect, test } from "bun:test";
import { shareOf, uploadOrder } from "./server-shares.ts";

const numbers = (count: number): number[] => Array.from({ length: count }, (_, i) => i);

test("every Worker has a server, and there are fewer connections than servers and Workers together", () => {
  for (const workers of [1, 2, 3, 4, 7, 8, 32]) {
    for (const servers of [1, 2, 3, 6, 8, 9, 20, 2_000]) {
      const connections = numbers(servers).flatMap((index) => {
        const { firstWorker, lastWorker } = shareOf(index, servers, workers);
        expect(lastWorker).toBeGreaterThanOrEqual(firstWorker);
        return numbers(lastWorker - firstWorker + 1).map((step) => firstWorker + step);
      });
      expect([...new Set(connections)]).toEqual(numbers(workers));
      expect(connections.length).toBeLessThan(servers + workers);
    }
  }
});

test("uploads use 32 servers at most, equally many of each Worker, and a Worker never twice in a row", () => {
  expect(uploadOrder(numbers(20)).sort((a, b) => a - b)).toEqual(numbers(20));
  const workers = uploadOrder(numbers(2_048)).map((index) => shareOf(index, 2_048, 8).firstWorker);
  expect(workers.toSorted()).toEqual(numbers(32).map((step) => step >> 2));
  expect(workers.filter((worker, step) => worker === workers[step + 1])).toEqual([]);
});
