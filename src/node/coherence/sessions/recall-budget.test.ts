import { expect, test } from "bun:test";
import { RecallBudget } from "./recall-budget.ts";

function withClock(): {
  budget: RecallBudget;
  pass: (ms: number) => void;
  acknowledgeAfter: (ms: number, recalls?: number) => Promise<unknown>;
} {
  let nowMs = 0;
  const budget = new RecallBudget(() => nowMs);
  const pass = (ms: number): void => {
    nowMs += ms;
  };
  const acknowledgeAfter = (ms: number, recalls = 1): Promise<unknown> => {
    const waits = Array.from({ length: recalls }, () => budget.limit(Promise.resolve()));
    pass(ms);
    return Promise.all(waits);
  };
  return { budget, pass, acknowledgeAfter };
}

test("prompt acknowledgements cost nothing, and concurrent delays are charged once", async () => {
  const { budget, acknowledgeAfter } = withClock();
  for (let i = 0; i < 1_000; i++) await acknowledgeAfter(10);
  await acknowledgeAfter(500, 1_000);
  expect(budget.mayLease).toBe(true);
});

test("repeated short delays end the leases, until the budget has refilled", async () => {
  const { budget, pass, acknowledgeAfter } = withClock();
  for (let i = 0; i < 15; i++) await acknowledgeAfter(100);
  expect(budget.mayLease).toBe(false);
  pass(100_000);
  expect(budget.mayLease).toBe(true);
});
