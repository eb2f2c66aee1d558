// @needs rsync
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { Filter } from "./filter.ts";

const FILES = [
  "a.jpg",
  "b.png",
  "[x]",
  "a*",
  "tmp",
  "train/1.jpg",
  "train/tmp/2.jpg",
  "train/x/y/3.txt",
  "val/train/4.jpg",
  "val/.git/HEAD",
];
const root = mkdtempSync(join(tmpdir(), "filter-"));
afterAll(() => rmSync(root, { recursive: true }));
for (const file of FILES) {
  mkdirSync(dirname(join(root, "source", file)), { recursive: true });
  writeFileSync(join(root, "source", file), "");
}

/** `rules`: each starts with + or -. Directories end in a slash. */
function selected(rules: readonly string[]): string[] {
  const filter = new Filter(rules.map((rule) => ({ includes: rule.startsWith("+"), pattern: rule.slice(1) })));
  const found = new Set<string>();
  for (const file of FILES) {
    const names = file.split("/");
    for (let depth = 1; depth <= names.length && filter.selects(names.slice(0, depth).join("/"), depth < names.length); depth++)
      found.add(names.slice(0, depth).join("/") + (depth < names.length ? "/" : ""));
  }
  return [...found].sort();
}

const EXCLUDES =
  String.raw`*.jpg tmp tmp/ /tmp /train train/ train/* train/** /train/*** */ * .* ** **/tmp /**/tmp train/*.jpg t**.jpg ?.png
  [ab].* [!a].* [a-b].png [[:digit:]].jpg \[x] a\* x/y /x/y /*/train /*/*/ rain /***`.split(/\s+/);

test.each(
  [
    ...EXCLUDES.map((pattern) => [`-${pattern}`]),
    ["+*/", "+*.jpg", "-*"],
    ["+*.jpg", "-*"],
    ["-*.jpg", "+a.jpg"],
    ["+a.jpg", "-*.jpg"],
    ["+/train/***", "-*"],
  ].map((rules) => [rules]),
)("%j selects what rsync does", (rules) => {
  const options = rules.map((rule) => `--${rule.startsWith("+") ? "include" : "exclude"}=${rule.slice(1)}`);
  const { stdout } = Bun.spawnSync(["rsync", "-rn", "--out-format=%n", ...options, "source/", "none"], { cwd: root });
  const listed = stdout.toString().split("\n");
  expect(selected(rules)).toEqual(listed.filter((line) => !["", "./"].includes(line) && !line.startsWith("created ")).sort());
});

test("includes alone select only their matches, and {a,b} lists alternatives, as in rclone", () => {
  const files = (rules: string[]) => selected(rules).filter((path) => !path.endsWith("/"));
  expect(files(["+*.{png,txt}"])).toEqual(["b.png", "train/x/y/3.txt"]);
  expect(files(["+tmp/"])).toEqual(["train/tmp/2.jpg"]);
  expect(selected(["+/train/x"])).toEqual(["train/", "train/x/", "train/x/y/", "train/x/y/3.txt"]);
  expect(selected(["+/val/train/**"])).toEqual(["val/", "val/train/", "val/train/4.jpg"]);
});

test("without a wildcard a backslash stands for itself, and before punctuation it also escapes", () => {
  const filter = new Filter(["LAB\\bob", "a\\ b", "{x,y}"].map((pattern) => ({ includes: false, pattern })));
  expect(["LAB\\bob", "LABbob", "a\\ b", "a b", "{x,y}", "x"].filter((name) => filter.selects(name, true))).toEqual(["LABbob"]);
});

test.each(["", "/", "[z-a]", "[[:none:]]"])("the pattern %j is refused", (pattern) => {
  expect(() => new Filter([{ includes: false, pattern }])).toThrow(`--exclude ${JSON.stringify(pattern)}: `);
});

test("a pattern with the byte order mark or CR of a list from Windows matches with and without them", () => {
  const filter = new Filter(["\uFEFFkept/\r", "Icon\r", "\r"].map((pattern) => ({ includes: false, pattern })));
  expect(["kept", "Icon", "Icon\r", "other"].map((name) => filter.selects(name, true))).toEqual([false, false, false, true]);
  expect(() => new Filter([{ includes: false, pattern: "a\r\nb\r" }])).toThrow("--exclude-from");
});
