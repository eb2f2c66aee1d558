import { expect, test } from "bun:test";
import { mergeJson } from "./merge-json.ts";

test.each([
  ["different fields", { a: 1 }, { a: 1, b: 2 }, { a: 3 }, { a: 3, b: 2 }],
  ["one value", { a: 1 }, { a: 2 }, { a: 3 }, { a: 2 }],
  ["a new object", {}, { t: { a: 1 } }, { t: { b: 2 } }, { t: { a: 1, b: 2 } }],
  ["a deleted object that gains a field", { t: { a: 1 } }, {}, { t: { a: 1, b: 2 } }, { t: { b: 2 } }],
  ["a deleted object whose field changes", { t: { a: 1 }, u: 1 }, { u: 1 }, { t: { a: 2 }, u: 2 }, { u: 2 }],
  ["a field that every object inherits", {}, { constructor: 1 }, { a: 2 }, { constructor: 1, a: 2 }],
])("concurrent changes of %s", (_, base, winner, other, merged) => {
  expect(mergeJson(base, winner, other)).toEqual(merged);
});
