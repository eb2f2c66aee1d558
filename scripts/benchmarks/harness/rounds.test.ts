import { expect, test } from "bun:test";
import { inOrder, turnOf } from "./rounds.ts";

test.each([2, 3, 8])("each of %i contenders gets every place equally often, and precedes each other one in half of the turns", (count) => {
  const contenders = Array.from({ length: count }, (_, i) => i);
  const orders = Array.from({ length: 2 * count }, (_, turn) => inOrder(contenders, turn));
  for (const one of contenders) {
    expect(orders.map((order) => order.indexOf(one)).sort()).toEqual(contenders.flatMap((place) => [place, place]));
    for (const other of contenders.slice(one + 1))
      expect(orders.filter((order) => order.indexOf(one) < order.indexOf(other))).toHaveLength(count);
  }
});

test.each([2, 3, 4])("one of %i contenders precedes another in half of six rounds of any step, and of six steps of any round", (count) => {
  const contenders = Array.from({ length: count }, (_, i) => i);
  const six = [0, 1, 2, 3, 4, 5];
  for (const fixed of six)
    for (const turns of [six.map((round) => turnOf(round, fixed)), six.map((step) => turnOf(fixed, step))]) {
      const orders = turns.map((turn) => inOrder(contenders, turn));
      expect(orders.filter((order) => order.indexOf(0) < order.indexOf(1))).toHaveLength(3);
      expect(new Set(turns).size).toBe(six.length);
    }
});
