import { expect, test } from "bun:test";
import { basename, dirname, join, normalize, pathBytes, pathText } from "./path-text.ts";

test.each([
  ["plain", "plain"],
  ["caf\xc3\xa9", "café"],
  ["caf\xe9", "caf\udce9"],
  ["\xef\xbb\xbf\xef\xbf\xbd", "\ufeff\ufffd"],
  // U+10080 ends in the surrogate that also escapes the byte 0x80.
  ["\xf0\x90\x82\x80\x80", "\u{10080}\udc80"],
  ["\xed\xb3\xbf", "\udced\udcb3\udcbf"],
  ["\xc0\xaf/\xe3\x81", "\udcc0\udcaf/\udce3\udc81"],
])("the bytes %j are the text %j, also through JSON", (latin1, text) => {
  const bytes = Buffer.from(latin1, "latin1");
  expect(pathText(bytes)).toBe(text);
  expect(pathBytes(JSON.parse(Buffer.from(JSON.stringify(text)).toString()))).toEqual(bytes);
});

test("path operations keep escaped bytes", () => {
  const path = join("/é\udcff", "x/../\udce9");
  expect([path, dirname(path), basename(path), normalize(`${path}/./`)]).toEqual(["/é\udcff/\udce9", "/é\udcff", "\udce9", path]);
});

test("every name of two bytes survives the round trip", () => {
  const names = Array.from({ length: 0x1_0000 }, (_, n) => Buffer.of(n >> 8, n & 0xff));
  expect(names.filter((name) => !pathBytes(pathText(name)).equals(name))).toEqual([]);
});
