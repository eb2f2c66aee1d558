import { expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { plan, type Size, testFiles } from "./plan.ts";
import { REPO } from "./repo.ts";

const FILES = [
  "src/a.test.ts",
  "src/a.long.test.ts",
  "test/recovery/fsck.test.ts",
  "test/consistency/model.test.ts",
  "test/vm/linux.test.ts",
];
const names = (size: Size, words: string[]): string[] => plan(FILES, size, words, {}).map(({ name }) => name);

test("each size selects its files, the longest first", () => {
  expect(names("quick", [])).toEqual(["test/consistency/model.test.ts", "src/a.test.ts"]);
  expect(names("default", [".ts"])).toEqual([
    "test/vm/linux.test.ts",
    "test/consistency/model.test.ts",
    "test/recovery/fsck.test.ts",
    "src/a.test.ts",
  ]);
  expect(names("long", [".ts"])).toEqual(["src/a.long.test.ts", ...names("default", [".ts"])]);
});

test("words select files and leave the variants out", () => {
  expect(names("default", [])).toContain("test/consistency/model.test.ts with wsync");
  expect(names("default", ["model", "fsck"])).toEqual(["test/consistency/model.test.ts", "test/recovery/fsck.test.ts"]);
});

test("the caller's variables override those of the size", () => {
  const [job] = plan(FILES, "long", ["model"], { KISEKI_TEST_OPS: "7" });
  expect(job?.env).toMatchObject({ KISEKI_TEST_LONG: "1", KISEKI_TEST_OPS: "7", KISEKI_TEST_SOAK_S: "600" });
  expect(plan(FILES, "default", ["model"], {})[0]?.env).not.toHaveProperty("KISEKI_TEST_LONG");
});

test("a long run has every test file, and every variant names a file that exists", () => {
  const paths = plan(testFiles(), "long", [], {}).map(({ path }) => path);
  expect(new Set(paths)).toEqual(new Set(testFiles()));
  expect(paths.filter((path) => !existsSync(join(REPO, path)))).toEqual([]);
});

test("no file of the quick run imports the helpers for Ceph, a VM or the browser", () => {
  const heavy = /from "[^"]*(\/ceph|\/browser|\/rdma-machine|\/vm\/[^"]*)\.ts"/;
  const paths = plan(testFiles(), "quick", [], {}).map(({ path }) => path);
  expect(paths.filter((path) => heavy.test(readFileSync(join(REPO, path), "utf8")))).toEqual([]);
});
