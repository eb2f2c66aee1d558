/** Every numbered promise of the manual has a test. A test names its promises in brackets at the start of its title. */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";

const REPO = join(import.meta.dir, "..");
const PAGES = ["SEMANTICS.md", "ADMIN-SEMANTICS.md", "COMPATIBILITY.md"];
/** A page in a format that this test cannot read would have no promises, and pass. */
const PROMISES_MIN = 30;

const read = (path: string): string => readFileSync(join(REPO, path), "utf8");
const promises = PAGES.flatMap((page) => [...read(`docs/reference/${page}`).matchAll(/^- \*\*([A-Z]+-\d+)\*\*/gm)]).map(([, id]) => id);
const tested = new Set(
  [...new Bun.Glob("{src,ffi,test}/**/*.test.ts").scanSync({ cwd: REPO })]
    .filter((path) => !path.endsWith(".long.test.ts"))
    .flatMap((path) => [...read(path).matchAll(/(?<!longTest\(\s*)["'`]\[([A-Z]+-\d+(?:, [A-Z]+-\d+)*)\] /g)])
    .flatMap(([, ids]) => ids.split(", ")),
);

test("every promise has its own id, and a test in the default run", () => {
  expect(promises.length).toBeGreaterThanOrEqual(PROMISES_MIN);
  expect(new Set(promises).size).toBe(promises.length);
  expect(promises.filter((id) => !tested.has(id))).toEqual([]);
});

test("every promise that a test names exists", () => {
  expect([...tested].filter((id) => !promises.includes(id))).toEqual([]);
});
