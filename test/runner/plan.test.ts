import { expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { plan, type Size, shards, shortFirst, testFiles, withinBudget } from "./plan.ts";
import { REPO } from "./repo.ts";

const FILES = [
  "scripts/version.test.ts",
  "src/a.long.test.ts",
  "test/recovery/fsck.test.ts",
  "test/consistency/model.test.ts",
  "test/vm/linux.test.ts",
];
const TIMES = new Map([
  ["test/vm/linux.test.ts", { seconds: 70 }],
  ["test/consistency/model.test.ts", { seconds: 50 }],
]);
const names = (size: Size, words: string[]): string[] => plan(FILES, size, words, {}, TIMES).map(({ name }) => name);

test("each size selects its files, the longest first", () => {
  expect(names("quick", [])).toEqual(["test/consistency/model.test.ts", "scripts/version.test.ts"]);
  expect(names("default", [".ts"])).toEqual([
    "test/vm/linux.test.ts",
    "test/consistency/model.test.ts",
    "test/recovery/fsck.test.ts",
    "scripts/version.test.ts",
  ]);
  expect(names("long", [".ts"])).toEqual(["src/a.long.test.ts", ...names("default", [".ts"])]);
});

test("short files start before the longest", () => {
  const jobs = shortFirst(plan(FILES, "default", [".ts"], {}, TIMES));
  expect(jobs.map(({ expectedSeconds }) => expectedSeconds)).toEqual([1, 70, 50, 30]);
});

test("shards take about the same time, and together have each job once", () => {
  const halves = shards(plan(FILES, "default", [".ts"], {}, TIMES), 2);
  expect(halves.map((jobs) => jobs.map(({ expectedSeconds }) => expectedSeconds).join())).toEqual(["70,1", "50,30"]);
  const all = plan(testFiles(), "long", [], {});
  const sorted = (jobs: typeof all): string[] => jobs.map(({ name }) => name).sort();
  expect(sorted(shards(all, 7).flat())).toEqual(sorted(all));
});

test("a budget leaves out the longest files", () => {
  const jobs = plan(FILES, "default", [".ts"], {}, TIMES);
  const kept = (budget: number) => withinBudget(jobs, budget).map(({ expectedSeconds }) => expectedSeconds);
  expect([0, 80, 81, 151].map(kept)).toEqual([[], [30, 1], [50, 30, 1], [70, 50, 30, 1]]);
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
