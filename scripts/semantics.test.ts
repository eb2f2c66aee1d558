/** Every numbered promise of the manual has a test. A test names its promises in brackets at the start of its title. */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";

const REPO = join(import.meta.dir, "..");
const PAGES = [...new Bun.Glob("docs/**/*.md").scanSync({ cwd: REPO })];
/** A page in a format that this test cannot read would have no promises, and pass. */
const PROMISES_MIN = 300;
/** A longer promise is hard to read, and one test hardly checks all of it. Split it. */
const WORDS_MAX = 100;
/** A list item that starts with an id, and its indented lines. */
const PROMISE = /^- \*\*([A-Z]+-\d+)\*\*(.*(?:\n+ {2}.*)*)/gm;

const read = (path: string): string => readFileSync(join(REPO, path), "utf8");
const items = PAGES.flatMap((page) => [...read(page).matchAll(PROMISE)]);
const promises = items.map(([, id]) => id);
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

test(`no promise has more than ${WORDS_MAX} words`, () => {
  const wordsOf = (text: string): string[] => text.split(/\s+/).filter((word) => word !== "" && word !== "-");
  expect(items.filter(([, , text]) => wordsOf(text).length > WORDS_MAX).map(([, id]) => id)).toEqual([]);
});

test("every promise that the manual names exists", () => {
  const prefixes = new Set(promises.map((id) => id.split("-")[0]));
  const named = PAGES.flatMap((page) => [...read(page).matchAll(/\b([A-Z]+)-\d+\b/g)]);
  expect(named.filter(([id, prefix]) => prefixes.has(prefix) && !promises.includes(id)).map(([id]) => id)).toEqual([]);
});

test("every promise that a test names exists", () => {
  expect([...tested].filter((id) => !promises.includes(id))).toEqual([]);
});
