import { expect, test } from "bun:test";
import { formatLocation, isLocation, parseLocation } from "./location.ts";

test.each([
  ["kiseki://data", "data", null, []],
  ["kiseki://data/", "data", null, []],
  ["KISEKI://data@2030-01-02T03:04/a//./b/", "data", "2030-01-02T03:04", ["a", "b"]],
  ["kiseki://data/a@b/%20?#\n", "data", null, ["a@b", "%20?#\n"]],
  ["kiseki://data/é\udcff", "data", null, ["\xc3\xa9\xff"]],
])("%j is a location", (text, namespace, snapshot, path) => {
  expect(parseLocation(text)).toEqual({ namespace, snapshot, path });
  expect(parseLocation(formatLocation({ namespace, snapshot, path }))).toEqual({ namespace, snapshot, path });
});

test.each([
  ["kiseki:/data", "expected kiseki://NAMESPACE"],
  ["kiseki:data", "expected kiseki://NAMESPACE"],
  ["kiseki:///train", "the namespace is missing"],
  ["kiseki://node1:9100/data", "--data-addr"],
  ["kiseki://data@/train", "a snapshot's name"],
  ["kiseki://data/a/../b", 'without ".."'],
  [`kiseki://data/${"é".repeat(128)}`, "at most 255 bytes"],
])("%s is refused, and is no local path either", (text, message) => {
  expect(isLocation(text)).toBe(true);
  expect(() => parseLocation(text)).toThrow(message);
});
