import { expect, test } from "bun:test";
import { z } from "zod";
import { decodeText, parseJson } from "./text-file.ts";

const TEXT = "größe = 1\nb = 2\n";
const windows = `\uFEFF${TEXT.replaceAll("\n", "\r\n")}`;

test.each([
  ["UTF-8 with a byte order mark and CRLF", Buffer.from(windows)],
  ["UTF-16LE", Buffer.from(windows, "utf16le")],
  ["UTF-16BE", Buffer.from(windows, "utf16le").swap16()],
  ["two concatenated files", Buffer.from("\uFEFFgröße = 1\n\uFEFFb = 2\n")],
])("%s reads like plain UTF-8", (_, bytes) => {
  expect(decodeText(bytes)).toBe(TEXT);
});

test("UTF-16 without a byte order mark is refused with the remedy", () => {
  expect(() => decodeText(Buffer.from(TEXT, "utf16le"))).toThrow("save it as UTF-8");
});

test.each([
  ['{\n"a": {"n": 1},\n}', "not JSON: line 2: trailing comma"],
  ['{"a": {"n": 1}\n"b": []}', "not JSON: line 2: expected a comma or a closing bracket"],
  ['{\n// note\n"a": {}}', "not JSON: line 2: comments are not allowed"],
  ['{"a": [[], {}],\n"b": secret}', "not JSON: line 2: expected a value; text needs double quotes"],
  ["{'a': 1}", "not JSON: line 1: expected a field name in double quotes"],
  ['{"a":\n{"n": 1}', "not JSON: line 2: the file ends early"],
  ['{"a": {}} x', "not JSON: line 1: unexpected text after the end"],
  ['{"a" = 1}', "not JSON: line 1: expected a colon"],
  ['{\r\n# note\r\n"a": {}}', "not JSON: line 2: comments are not allowed"],
  ["\uFEFF\r\n", "not JSON: the file is empty"],
  ["{}\n{}", "not JSON: line 2: unexpected text after the end"],
  ['{"a": {"n": "secret"}}', "a.n: Invalid input: expected number, received string"],
])("the error for %j names the line or the field", (text, message) => {
  const schema = z.record(z.string(), z.object({ n: z.number() }));
  expect(() => parseJson(Buffer.from(text), schema)).toThrow(new Error(message));
});

test("nesting that exhausts the parser's stack is named", () => {
  expect(() => parseJson(Buffer.from("[".repeat(200_000)), z.unknown())).toThrow(new Error("not JSON: it is nested too deeply"));
});
