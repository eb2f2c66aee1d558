/** docs/operate/TROUBLESHOOTING.md quotes messages that exist in the source. */
import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";

const REPO = join(import.meta.dir, "..");
const read = (path: string): string => readFileSync(join(REPO, path), "utf8");

test("every error and log message that TROUBLESHOOTING.md explains is in the source", () => {
  const sources = [...new Bun.Glob("src/**/*.ts").scanSync({ cwd: REPO })].filter((path) => !path.endsWith(".test.ts"));
  const all = sources.map(read).join("\n");
  const firstCells = [...read("docs/operate/TROUBLESHOOTING.md").matchAll(/^\| (`.+?`) \|/gm)].map(([, cell = ""]) => cell);
  const texts = firstCells.flatMap((cell) => [...cell.matchAll(/`([^`]+)`/g)].map(([, text = ""]) => text));
  expect(texts.length).toBeGreaterThan(30);
  expect(texts.filter((text) => !all.includes(text))).toEqual([]);
});
