import { expect, test } from "bun:test";
import { formatChunksPlace, parseChunksPlace } from "./chunks-place.ts";

test.each([
  ["s3://bucket", { kind: "s3", store: "bucket", path: "" }],
  ["s3://my.bucket-1/a/b.c/", { kind: "s3", store: "my.bucket-1", path: "a/b.c" }],
  ["rados://pool/site_2", { kind: "rados", store: "pool", path: "site_2" }],
] as const)("%s is a place, and is written the same way", (text, place) => {
  expect(parseChunksPlace(text)).toEqual(place);
  expect(formatChunksPlace(place)).toBe(text.replace(/\/$/, ""));
});

test.each([
  "",
  "bucket",
  "s3:/bucket",
  "s3://",
  "s3://b//c",
  "s3://b/../c",
  "s3://b/c d",
  "s3://key:secret@b/c",
  "http://b/c",
  "s3://b/c?x",
])("%p is none", (text) => expect(parseChunksPlace(text)).toBeNull());
