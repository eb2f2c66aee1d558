import { expect, test } from "bun:test";
import { Key, logKey, parseLogKey } from "./key-layout.ts";

test("a key is its kind and its names, and a prefix ends with a slash", () => {
  expect([Key.format(), Key.has("a", "acme", "home"), Key.has.below("a"), Key.has.below()]).toEqual([
    "format",
    "has/a/acme/home",
    "has/a/",
    "has/",
  ]);
  const entry = { tenant: "acme", namespace: "home", seq: 255, part: 1, parts: 2 };
  expect(logKey(entry)).toBe("~log/acme/home/000000000000ff/1-2");
  expect(parseLogKey(logKey(entry))).toEqual(entry);
});
