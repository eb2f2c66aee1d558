import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { replaceFile, replaceFileSync } from "./replace-file.ts";

const root = mkdtempSync(join(tmpdir(), "kiseki-replace-"));
afterAll(() => rmSync(root, { recursive: true }));

test("a replaced file is private and has the new content, despite the temporary file of a crash", async () => {
  const directory = mkdtempSync(join(root, "a"));
  const path = join(directory, "file");
  writeFileSync(`${path}.new`, "left by a crash");
  replaceFileSync(path, "one");
  expect([readFileSync(path, "utf8"), statSync(path).mode & 0o777]).toEqual(["one", 0o600]);
  await replaceFile(path, "two");
  expect([readFileSync(path, "utf8"), statSync(path).mode & 0o777, readdirSync(directory)]).toEqual(["two", 0o600, ["file"]]);
});

test("a failed or declined replacement keeps the old content, and leaves no temporary file", async () => {
  const directory = mkdtempSync(join(root, "b"));
  const path = join(directory, "file");
  writeFileSync(path, "old");
  const halfway = (temporary: string): Promise<void> => writeFile(temporary, "ne").then(() => Promise.reject(new Error("disk full")));
  await expect(replaceFile(path, halfway)).rejects.toThrow("disk full");
  mkdirSync(join(directory, "taken"));
  expect(() => replaceFileSync(join(directory, "taken"), "new")).toThrow("EISDIR");
  expect(replaceFileSync(path, "new", { onlyIf: () => false })).toBe(false);
  expect([readFileSync(path, "utf8"), readdirSync(directory).sort()]).toEqual(["old", ["file", "taken"]]);
});
