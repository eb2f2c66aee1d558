import { expect, test } from "bun:test";
import { ChangeTurns } from "./change-turns.ts";

test("changes to an inode are serialized between sessions, but not within one", async () => {
  const turns = new ChangeTurns<string>();
  expect(turns.take("a", [1, 2])).toBe(true);
  expect(turns.take("a", [2, 3])).toBe(true);
  expect(turns.take("b", [4])).toBe(true);
  expect(turns.take("b", [5, 2])).toBe(false);
  let isOver = false;
  const over = turns.wait("b", [5, 2]).then(() => {
    isOver = true;
  });
  turns.leave([1, 2]);
  await Bun.sleep(1);
  expect(isOver).toBe(false);
  turns.leave([2, 3]);
  await over;
  expect(turns.take("b", [5, 2])).toBe(true);
});

test("a recall wakes the waiters, which may have to acknowledge it first", async () => {
  const turns = new ChangeTurns<string>();
  turns.take("a", [1]);
  const heard = turns.wait("b", [1]);
  turns.recalled([1]);
  await heard;
  expect(turns.take("b", [1])).toBe(false);
});
