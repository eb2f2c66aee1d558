import { afterAll, beforeEach, expect, test } from "bun:test";
import { appendFileSync, mkdtempSync, readFileSync, rmSync, statSync, utimesSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseRevocations, revocationLine, textOfLines } from "./revocation-lines.ts";
import { appendRevoked, RevokedList, readCutoffs, readRevoked } from "./revoked.ts";
import { readCopy } from "./revoked-copy.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-revoked-"));
const path = join(directory, "revoked");
afterAll(() => rmSync(directory, { recursive: true }));
beforeEach(() => rmSync(`${path}.copy`, { force: true }));

/** Writes the file as an operator does, in a later tick of the clock than the copy. */
function edit(text: string | Buffer): void {
  writeFileSync(path, text);
  utimesSync(`${path}.copy`, 1, 1);
}

const EDITED = "\uFEFFaa01 acme 2026-01-01\r\n\r\n# lost laptop\r\n  serial=BB02\r\ncc:03\tacme";

test.each([
  ["UTF-8", Buffer.from(EDITED)],
  ["UTF-16LE", Buffer.from(EDITED, "utf16le")],
  ["UTF-16BE", Buffer.from(EDITED, "utf16le").swap16()],
])("a list that was edited and saved as %s loses no serial number, and can be appended to", (_, bytes) => {
  writeFileSync(path, bytes);
  appendRevoked(directory, new Map([["dd04", "dd04 acme"]]));
  expect([...readRevoked(directory).keys()].sort()).toEqual(["aa01", "bb02", "cc03", "dd04"]);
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
  expect(after(() => edit("cc03\nbb02\ndd04\n"))).toEqual(["bb02", "cc03", "dd04"]);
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
  expect(textOfLines(list.lines.values())).toBe(text);
});

test.each(["4a41\n", "4a41\r\n", "4a41 acme", "serial=4A41", "aa01"])("the last line %j is a revocation, although it is short", (text) => {
  writeFileSync(path, text);
  expect([...readRevoked(directory).keys()]).toEqual([text === "aa01" ? "aa01" : "4a41"]);
});

test("in a cluster, a line that is deleted from the file stays in force and returns", () => {
  writeFileSync(path, "aa01 acme\n");
  const list = new RevokedList(directory, true);
  edit("bb02 acme\n");
  list.refresh();
  expect([list.has("aa01"), readFileSync(path, "utf8")]).toEqual([true, "bb02 acme\naa01 acme\n"]);
});

test("the horizon replaces only the revocations of expired grants, and survives a restart", () => {
  // A full disk has cut the last line off.
  writeFileSync(path, "# kept\naa01 t until=100;\nbb02 t until=300;\ncc03 t 2026-01-01\ndd04 t until=1");
  utimesSync(path, 1, 1);
  const list = new RevokedList(directory);
  expect(list.advanceHorizon(200_000)).toEqual(["aa01"]);
  list.prune();
  expect(list.advanceHorizon(400_000)).toEqual(["bb02", "horizon-100000"]);
  list.prune();
  expect(readFileSync(path, "utf8")).toBe("# kept\ncc03 t 2026-01-01\ndd04 t until=1\n# grants-expired=300;\n");
  expect(new RevokedList(directory).horizonMs).toBe(300_000);
});

const [GRANT, TENANT, OTHER] = ["4d8e9b6701c3a5f27e60d4b1928c7f35", "5a6b7c8d90e1f2a3b4c5d6e7f8091a2b", "7f00c1d2e3a4b5968778695a4b3c2d1e"];
const LIST = `# grants-expired=1700000000;\n${GRANT} cafe until=1900000000;\n# laptop\n${TENANT} t 2026\n# revoked-all=t,01a0c1d2e3f4;\n`;
const { lines: LISTED } = parseRevocations(LIST);

/** Leaves the list as a node does that has started once with the list of an earlier release. */
function upgraded(): void {
  rmSync(`${path}.copy`, { force: true });
  writeFileSync(path, LIST);
  new RevokedList(directory);
}

test("[REVOKE-5] no flipped bit lifts a revocation, shortens one, or moves a horizon or cutoff, even if it looks like an edit", () => {
  upgraded();
  const copy = readFileSync(`${path}.copy`);
  let starts = 0;
  for (let bit = 0; bit < LIST.length * 8; bit++) {
    const bytes = Buffer.from(LIST);
    bytes[bit >> 3] ^= 1 << (bit & 7);
    writeFileSync(`${path}.copy`, copy);
    edit(bytes);
    if (bytes.includes(0) || parseRevocations(bytes.toString().replaceAll("\r", "\n")).malformed !== null) {
      expect(() => new RevokedList(directory)).toThrow(path);
      continue;
    }
    starts++;
    const expected = Object.fromEntries(LISTED);
    expect(Object.fromEntries(readRevoked(directory)), `bit ${bit}`).toMatchObject(expected);
    expect(readCutoffs(directory).suffixOf("t"), `bit ${bit}`).toBe("01a0c1d2e3f4");
    // The second start finds what the first has written.
    for (const list of [new RevokedList(directory), new RevokedList(directory)]) {
      expect(Object.fromEntries(list.lines), `bit ${bit}`).toMatchObject(expected);
      expect([...list.lines.values().filter((line) => line.startsWith("#"))], `bit ${bit}`).toHaveLength(2);
    }
  }
  expect(starts).toBeGreaterThan(LIST.length * 4);
});

test.each([
  ["its end", () => writeFileSync(path, LIST.slice(0, LIST.indexOf(TENANT)))],
  ["a line", () => writeFileSync(path, LIST.replace(/^4.*\n/m, ""))],
  ["everything", () => writeFileSync(path, "")],
])("[REVOKE-5] a list that has lost %s without an edit gets it back, and the loss is reported once", (_, lose) => {
  upgraded();
  const { mtime } = statSync(path);
  lose();
  utimesSync(path, mtime, mtime);
  const reports: string[][] = [];
  for (const _start of [1, 2]) new RevokedList(directory, false, (names) => reports.push(names));
  expect([parseRevocations(readFileSync(path, "utf8")).lines, reports.length]).toEqual([LISTED, 1]);
});

test("[REVOKE-5] a flipped bit in the copy changes nothing", () => {
  upgraded();
  const copy = readFileSync(`${path}.copy`);
  for (let i = 0; i < copy.length; i++) {
    writeFileSync(`${path}.copy`, copy.with(i, copy[i] ^ 1));
    expect([new RevokedList(directory).lines, readCopy(path), readFileSync(path, "utf8")]).toEqual([LISTED, LISTED, LIST]);
  }
});

test.each([
  ["deletes", LIST.replace(/^4.*\n/m, "")],
  ["comments out", LIST.replace(GRANT, `# ${GRANT}`)],
  ["replaces", LIST.replace(GRANT, OTHER)],
])("[REVOKE-6] an operator who %s a line lifts that revocation, whether or not a single node runs", (_, text) => {
  for (const isRunning of [true, false]) {
    upgraded();
    const running = new RevokedList(directory);
    edit(text);
    if (isRunning) running.refresh();
    else appendRevoked(directory, new Map([["dd04", "dd04 t"]]));
    const list = isRunning ? running : new RevokedList(directory);
    expect([list.has(GRANT), list.has(TENANT), new RevokedList(directory).has(GRANT)]).toEqual([false, true, false]);
  }
});

test("[REVOKE-5] deleting a line that corruption has made malformed does not lift its revocation", () => {
  upgraded();
  edit(LIST.replace("4d8e", "4t8e"));
  expect(() => new RevokedList(directory)).toThrow("line 2");
  edit(readFileSync(path, "utf8").replace(/^4t8e.*\n/m, ""));
  expect(new RevokedList(directory).lines).toEqual(LISTED);
});

test("wherever a script pauses within its line, a node's append loses neither revocation", () => {
  const line = `serial=${GRANT} t until=1900000000;\n`;
  for (let length = 1; length < line.length; length++) {
    rmSync(`${path}.copy`, { force: true });
    writeFileSync(path, "");
    const list = new RevokedList(directory);
    appendFileSync(path, line.slice(0, length));
    for (const serial of [TENANT, OTHER]) list.add(new Map([[serial, `${serial} t`]]));
    appendFileSync(path, line.slice(length));
    const { lines, malformed } = parseRevocations(readFileSync(path, "utf8"));
    expect([[...lines.values()], malformed]).toEqual([[`${TENANT} t`, `${OTHER} t`, line.trim()], null]);
  }
});
