import { expect, test } from "bun:test";
import { Slots } from "./slots.ts";

test("waiters get a slot in order, and one that is stopped neither takes nor loses any", async () => {
  const slots = new Slots(1);
  const stops = [new AbortController(), new AbortController(), new AbortController(), new AbortController()];
  await slots.take();
  const [first, second, third, fourth] = stops.map(({ signal }) => slots.take(signal));
  stops[1].abort(new Error("stopped"));
  await expect(second).rejects.toThrow("stopped");
  slots.give();
  await first;
  // The first waiter has its slot already, so the queue must stay as it is.
  stops[0].abort();
  slots.give();
  await third;
  slots.give();
  await fourth;
  expect(slots.tryTake()).toBe(false);
  slots.give();
  await expect(slots.take(stops[1].signal)).rejects.toThrow("stopped");
  expect([slots.tryTake(), slots.tryTake()]).toEqual([true, false]);
});
