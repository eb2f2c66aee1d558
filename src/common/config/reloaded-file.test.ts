import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { z } from "zod";
import { ReloadedFile } from "./reloaded-file.ts";
import { parseJson } from "./syntax/text-file.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-reloaded-"));
afterAll(() => rmSync(directory, { recursive: true }));

function open(name: string): { path: string; file: ReloadedFile<number> } {
  const path = join(directory, name);
  return { path, file: new ReloadedFile(path, { absent: 0, parse: (bytes) => parseJson(bytes, z.number()) }) };
}

test("a bad version keeps the last good value and is reported once", () => {
  const { path, file } = open("edited");
  const step = () => [file.refresh(), file.value, file.failure];
  expect(step()).toEqual([true, 0, null]);
  writeFileSync(path, "1");
  expect(step()).toEqual([true, 1, null]);
  writeFileSync(path, "");
  expect(step()).toEqual([true, 1, "not JSON: the file is empty"]);
  expect(step()).toEqual([false, 1, "not JSON: the file is empty"]);
  writeFileSync(path, "22");
  expect(step()).toEqual([true, 22, null]);
});

test("a dangling link or a directory is a failure, not a missing file", () => {
  const [link, inner] = [open("link"), open("inner")];
  symlinkSync("target", link.path);
  mkdirSync(inner.path);
  for (const { file } of [link, inner]) expect([file.refresh(), file.refresh(), file.value]).toEqual([true, false, null]);
  writeFileSync(join(directory, "target"), "3");
  expect([link.file.refresh(), link.file.value, link.file.failure]).toEqual([true, 3, null]);
});
