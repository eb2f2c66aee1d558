import { expect, test } from "bun:test";
import { forEachConcurrently } from "./concurrently.ts";

test("each item runs once, in order, and at most the limit at a time", async () => {
  const started = [];
  let [running, most] = [0, 0];
  await forEachConcurrently(Array(10).keys(), 3, async (item) => {
    started.push(item);
    most = Math.max(most, ++running);
    await Bun.sleep(item % 3);
    running--;
  });
  expect({ started, most, running }).toEqual({ started: [...Array(10).keys()], most: 3, running: 0 });
});

test("a failure rejects while other items still run, and no further item starts", async () => {
  const started = [];
  const slow = Promise.withResolvers();
  const work = (item) => {
    started.push(item);
    return item === "fails" ? Promise.reject(new Error("failed")) : slow.promise;
  };
  await expect(forEachConcurrently(["slow", "fails", "later"], 2, work)).rejects.toThrow("failed");
  slow.resolve();
  await Bun.sleep(0);
  expect(started).toEqual(["slow", "fails"]);
});
