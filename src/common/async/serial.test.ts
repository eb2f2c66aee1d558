import { expect, test } from "bun:test";
import { KeyedSerial } from "./serial.ts";

test("steps of one key wait for each other, also after a failure, and those of other keys do not", async () => {
  const serial = new KeyedSerial();
  const first = Promise.withResolvers<void>();
  const done: string[] = [];
  const failed = serial.run("a", () => first.promise).catch(() => {});
  const waiting = serial.run("a", async () => done.push("a"));
  await serial.run("b", async () => done.push("b"));
  expect(done).toEqual(["b"]);
  first.reject(new Error("refused"));
  await Promise.all([failed, waiting]);
  await serial.run("a", async () => done.push("a again"));
  expect(done).toEqual(["b", "a", "a again"]);
});
