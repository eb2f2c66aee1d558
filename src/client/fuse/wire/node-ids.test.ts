import { expect, test } from "bun:test";
import { generationBits, generationOf, inoHigh, NodeIdTable } from "./node-ids.ts";

test("inode number and generation share the high word without overlap", () => {
  for (const high of [0, 1, 2 ** 21 - 1]) {
    for (const generation of [0, 1, 1_000, 2_047]) {
      const word = generationBits(generation) + high;
      expect(word).toBeLessThan(2 ** 32);
      expect([inoHigh(word), generationOf(word)]).toEqual([high, generation]);
    }
  }
});

test("each move gives a new node id until the generations run out", () => {
  const nodeIds = new NodeIdTable();
  expect([nodeIds.generation(5), nodeIds.hasMoved(5)]).toEqual([0, false]);
  let moves = 0;
  while (nodeIds.canMove(5)) {
    nodeIds.move(5);
    expect(nodeIds.generation(5)).toBe(++moves);
  }
  expect(moves).toBe(2_046);
  expect(() => nodeIds.move(5)).toThrow("generations");
  expect([nodeIds.generation(6), nodeIds.hasMoved(6), nodeIds.hasMoved(5)]).toEqual([0, false, true]);
});

test("the number of moved files is bounded", () => {
  const nodeIds = new NodeIdTable();
  let ino = 1;
  while (nodeIds.canMove(ino)) nodeIds.move(ino++);
  expect(ino).toBe(65_537);
  expect(nodeIds.canMove(1)).toBe(true);
});
