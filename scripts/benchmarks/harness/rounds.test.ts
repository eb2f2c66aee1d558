import { expect, test } from "bun:test";
import { inOrder } from "./rounds.ts";

test.each([2, 3, 8])("each of %i contenders gets every place equally often, and precedes each other one in half of the turns", (count) => {
  const contenders = Array.from({ length: count }, (_, i) => i);
  const orders = Array.from({ length: 2 * count }, (_, turn) => inOrder(contenders, turn));
  for (const one of contenders) {
    expect(orders.map((order) => order.indexOf(one)).sort()).toEqual(contenders.flatMap((place) => [place, place]));
    for (const other of contenders.slice(one + 1))
      expect(orders.filter((order) => order.indexOf(one) < order.indexOf(other))).toHaveLength(count);
  }
});
