import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Key, logKey, parseLogKey } from "./key-layout.ts";

test("FORMATS.md lists exactly the keys of the table", () => {
  const formats = readFileSync(join(import.meta.dir, "../../../../docs/internals/FORMATS.md"), "utf8");
  const section = formats.split(/^## /m).find((text) => text.startsWith("The keys in etcd")) ?? "";
  const listed = [...section.matchAll(/^\| `([^`]+)` \|/gm)].map(([, key]) => key);
  expect(listed).toEqual(Object.values(Key).map(({ kind, parts }) => [kind, ...parts].join("/")));
});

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
