import { afterAll, beforeEach, expect, test } from "bun:test";
import { execFileSync } from "node:child_process";
import { mkdirSync, mkdtempSync, rmSync, utimesSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { CorruptFileError, readChecked, replaceChecked } from "./checked-file.ts";

const directory = mkdtempSync(join(tmpdir(), "kiseki-checked-"));
const path = join(directory, "data/limits.json");
const shell = (script: string): unknown => execFileSync("sh", ["-ec", script], { cwd: directory });
afterAll(() => rmSync(directory, { recursive: true }));
beforeEach(() => {
  shell("rm -rf data copy; mkdir data");
  replaceChecked(path, "100");
});

const corrupt = (file: string): unknown => shell(`touch -r ${file} time; printf 101 >${file}; touch -r time ${file}`);

test("[TRUST-15] corruption is an error until the file is saved again", () => {
  corrupt(path);
  for (const _read of [1, 2]) expect(() => readChecked(path)).toThrow(CorruptFileError);
  utimesSync(path, 1, 1);
  expect(readChecked(path).toString()).toBe("101");
});

test.each(["cp -a data copy", "cp -r data copy", "mkdir copy; tar -cC data . | tar -xC copy", "mkdir copy; cp data/limits.json copy"])(
  "[TRUST-15] the copy of `%s` is intact, and protected from its first read on",
  (command) => {
    shell(command);
    const copy = join(directory, "copy/limits.json");
    expect(readChecked(copy).toString()).toBe("100");
    corrupt(copy);
    expect(() => readChecked(copy)).toThrow(CorruptFileError);
  },
);

test("a file is readable although its sum can be neither read nor written", () => {
  rmSync(`${path}.sum`);
  mkdirSync(`${path}.sum`);
  writeFileSync(path, "2000");
  expect(readChecked(path).toString()).toBe("2000");
});
