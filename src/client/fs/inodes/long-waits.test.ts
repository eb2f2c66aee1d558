import { afterEach, expect, jest, test } from "bun:test";
import { LongWaits } from "./long-waits.ts";

afterEach(() => jest.useRealTimers());

test("[SHARE-16] a long wait is logged with its cause, once for many calls", async () => {
  jest.useFakeTimers();
  const logged: string[] = [];
  let isNodeHeard = true;
  const waits = new LongWaits({ warn: ({ ino, waitsFor }) => logged.push(`${ino} ${waitsFor}`) }, () => isNodeHeard);
  await waits.watch("an upload", 1, Promise.resolve());
  for (const ino of [2, 3]) void waits.watch("a lock", ino, new Promise(() => {}));
  expect([1, 2].map((ino) => [...waits.kindsOf(ino)])).toEqual([[], ["lock"]]);
  jest.advanceTimersByTime(9_999);
  expect(logged).toEqual([]);
  jest.advanceTimersByTime(20_000);
  isNodeHeard = false;
  jest.advanceTimersByTime(10_000);
  expect(logged).toEqual(["2 a lock", "2 the storage node"]);
});
