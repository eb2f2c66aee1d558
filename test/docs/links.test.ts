/** The manual's links and source paths exist. */
import { expect, test } from "bun:test";
import { existsSync, readFileSync } from "node:fs";
import { dirname, join } from "node:path";

const REPO = join(import.meta.dir, "../..");
const PAGES = ["README.md", "CHANGELOG.md", "CONTRIBUTING.md", ...new Bun.Glob("docs/**/*.md").scanSync({ cwd: REPO })];
const read = (path: string): string => readFileSync(join(REPO, path), "utf8");

/** The anchors that GitHub gives to a page's headings. */
function anchorsOf(page: string): string[] {
  return [...read(page).matchAll(/^#+ (.+)$/gm)].map(([, title = ""]) =>
    title
      .toLowerCase()
      .replace(/[^\w -]/g, "")
      .replaceAll(" ", "-"),
  );
}

function resolves(page: string, link: string): boolean {
  const [path = "", anchor] = link.split("#");
  const target = path === "" ? page : join(dirname(page), path);
  return existsSync(join(REPO, target)) && (anchor === undefined || anchorsOf(target).includes(anchor));
}

test.each(PAGES)("every link in %s leads to a file or a heading", (page) => {
  const links = [...read(page).matchAll(/\]\((?!https?:)([^)]+)\)/g)].map(([, link = ""]) => link);
  expect(links.filter((link) => !resolves(page, link))).toEqual([]);
});

test.each(PAGES.filter((page) => page !== "CHANGELOG.md"))("every source path in %s exists", (page) => {
  const paths = [...read(page).matchAll(/`((?:src|test|scripts|ffi|contrib)\/[\w./-]+)[` ]/g)].map(([, path = ""]) => path);
  expect(paths.filter((path) => !existsSync(join(REPO, path)))).toEqual([]);
});
