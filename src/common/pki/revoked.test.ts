import { afterAll, expect, test } from "bun:test";
import { appendFileSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { revocationLine, textOfLines } from "./revocation-lines.ts";
import { appendRevoked, RevokedList, readRevoked } from "./revoked.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-revoked-"));
const path = join(directory, "revoked");
afterAll(() => rmSync(directory, { recursive: true }));

const EDITED = "\uFEFFaa01 acme 2026-01-01\r\n\r\n# lost laptop\r\n  serial=BB02\r\ncc:03\tacme";

test.each([
  ["UTF-8", Buffer.from(EDITED)],
  ["UTF-16LE", Buffer.from(EDITED, "utf16le")],
  ["UTF-16BE", Buffer.from(EDITED, "utf16le").swap16()],
])("a list that was edited and saved as %s loses no serial number, and can be appended to", (_, bytes) => {
  writeFileSync(path, bytes);
  appendRevoked(directory, new Map([["dd04", "dd04 acme"]]));
  expect([...readRevoked(directory).keys()]).toEqual(["aa01", "bb02", "cc03", "dd04"]);
  expect(new RevokedList(directory).problem).toBeNull();
});

test("a malformed line is refused at start; later it is reported and lifts no revocation", () => {
  writeFileSync(path, "aa01\n");
  const list = new RevokedList(directory);
  writeFileSync(path, "bb02\nacme aa01\n");
  expect(list.refresh()).toBe(true);
  expect([list.has("aa01"), list.has("bb02")]).toEqual([true, true]);
  expect(list.problem).toContain("line 2: expected a serial number");
  expect(() => new RevokedList(directory)).toThrow(`${path}: line 2: expected a serial number`);
});

test("a running node follows appended lines, an unfinished line, and an edit in place", () => {
  writeFileSync(path, "aa01\n");
  const list = new RevokedList(directory);
  const after = (change: () => void): string[] => {
    change();
    list.refresh();
    return [...list.lines.keys()].sort();
  };
  expect(after(() => appendFileSync(path, "bb02\n"))).toEqual(["aa01", "bb02"]);
  expect(after(() => writeFileSync(path, "cc03\nbb02\ndd04\n"))).toEqual(["bb02", "cc03", "dd04"]);
  after(() => appendFileSync(path, "ee"));
  expect(after(() => appendFileSync(path, "05\n"))).toContain("ee05");
  after(() => appendFileSync(path, "mistake\n"));
  expect(list.problem).toContain("line 5:");
});

test("wherever a read meets an append, it finds each whole serial number and no other", () => {
  const serials = ["4d8e9b67", "5a6b7c8d", "64298e01", "7f00c1d2"].map((start) => start.repeat(4));
  const text = textOfLines(serials.map((serial) => revocationLine(serial, "t", 1_000_000)));
  writeFileSync(path, "");
  const list = new RevokedList(directory, true);
  for (let length = 1; length <= text.length; length++) {
    appendFileSync(path, text[length - 1]);
    list.refresh();
    const whole = serials.filter((serial) => text.slice(0, length).includes(serial));
    expect([[...list.lines.keys()], [...readRevoked(directory).keys()], list.problem]).toEqual([whole, whole, null]);
  }
});

test.each(["4a41\n", "4a41\r\n", "4a41 acme", "serial=4A41", "aa01"])("the last line %j is a revocation, although it is short", (text) => {
  writeFileSync(path, text);
  expect([...readRevoked(directory).keys()]).toEqual([text === "aa01" ? "aa01" : "4a41"]);
});

test("in a cluster, a line that is deleted from the file stays in force and returns", () => {
  writeFileSync(path, "aa01 acme\n");
  const list = new RevokedList(directory, true);
  writeFileSync(path, "bb02 acme\n");
  list.refresh();
  expect([list.has("aa01"), readFileSync(path, "utf8")]).toEqual([true, "bb02 acme\naa01 acme\n"]);
});

test("the horizon replaces only the revocations of expired grants, and survives a restart", () => {
  // A full disk has cut the last line off.
  writeFileSync(path, "# kept\naa01 t until=100;\nbb02 t until=300;\ncc03 t 2026-01-01\ndd04 t until=1");
  const list = new RevokedList(directory);
  expect(list.advanceHorizon(200_000)).toEqual(["aa01"]);
  list.prune();
  expect(list.advanceHorizon(400_000)).toEqual(["bb02", "horizon-100000"]);
  list.prune();
  expect(readFileSync(path, "utf8")).toBe("# kept\ncc03 t 2026-01-01\ndd04 t until=1\n# grants-expired=300;\n");
  expect(new RevokedList(directory).horizonMs).toBe(300_000);
});
