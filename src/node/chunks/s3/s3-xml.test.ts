import { expect, test } from "bun:test";
import { z } from "zod";
import { parseXml } from "./s3-xml.ts";

const parse = (text: string): unknown => parseXml(Buffer.from(text), z.unknown());

test.each([
  ["an empty element with a namespace", '<List xmlns="urn:s3"/>', ""],
  ["a list of one element", "<List><Version><Key>007</Key></Version></List>", { Version: [{ Key: "007" }] }],
  ["several errors", "<List><Error>a</Error><Deleted>b</Deleted><Error>c</Error></List>", { Error: ["a", "c"], Deleted: ["b"] }],
  ["escaped text", "<List>a&amp;&lt;&#34;&#xA;<![CDATA[&]]>é</List>", 'a&<"\n&é'],
  ["a key with control characters", "<List>a&#x1;&#27;&amp;#1;</List>", "a\uFFFD\uFFFD&#1;"],
  ["a key with bare control characters", "<List>a\x01\x1B\t😀</List>", "a\uFFFD\uFFFD\t😀"],
  ["a key with noncharacters", "<List>\uFFFF&#xFFFE;&#65535;</List>", "\uFFFD\uFFFD\uFFFD"],
  ["prefixes and attributes", '<s3:List xmlns:s3="urn:s3"><s3:Size unit="B">1</s3:Size></s3:List>', { Size: "1" }],
  ["a byte order mark and blanks", '\uFEFF \r\n<?xml version="1.0"?>\r\n<List>\r\n<Size> 1 </Size>\r\n</List>\r\n', { Size: "1" }],
])("a response with %s is read", (_, text, List) => {
  expect(parse(text)).toEqual({ List });
});

test.each(["", "Bad Gateway", '{"error": 1}', "<html><body><hr></body></html>", "<List><Key>a</Key>"])("%j is no document", (text) => {
  expect(parse(text)).toBeNull();
});
