// @needs git
/** The version has one source, package.json, and a build knows its commit however the source arrived. */
import { afterAll, expect, test } from "bun:test";
import { cpSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { $ } from "bun";
import { OLDEST_RELEASE } from "#common/protocol/limits.ts";
import { VERSION } from "#common/version.ts";

type Module = typeof import("./source-commit.ts");

const REPO = join(import.meta.dir, "..");
const scratch = mkdtempSync(join(tmpdir(), "kiseki-version-"));
afterAll(() => rmSync(scratch, { recursive: true }));

test("files that cannot read package.json repeat its version", () => {
  const read = (path: string): string => readFileSync(join(REPO, path), "utf8");
  expect(VERSION).toMatch(/^\d+\.\d+\.\d+$/);
  expect(JSON.parse(read("package-lock.json"))).toMatchObject({ version: VERSION, packages: { "": { version: VERSION } } });
  expect(Bun.YAML.parse(read("contrib/kubernetes/Chart.yaml"))).toMatchObject({ version: VERSION, appVersion: VERSION });
});

test("no comment describes a running program that is older than the release before", async () => {
  const program = "(mount|node|replica|client|command|process|daemon|stager|plugin|controller)(e?s)?";
  const pattern = String.raw`(^\s*[#*]|//|/\*).*\b${program} (of|before|up to) (a )?(release )?(before )?\K\d+\.\d+\.\d+`;
  const found = await $`grep -rnoiIP ${pattern} src ffi contrib scripts test`.cwd(REPO).nothrow().quiet();
  expect(found.stderr.toString()).toBe("");
  const mentions = found.text().split("\n").filter(Boolean);
  expect(mentions.filter((line) => Bun.semver.order(line.split(":").at(-1) ?? "", OLDEST_RELEASE) < 0)).toEqual([]);
});

test("the commit comes from git, from git archive, or is unknown", async () => {
  const clone = join(scratch, "clone");
  mkdirSync(join(clone, "copy"), { recursive: true });
  cpSync(join(import.meta.dir, ".gitattributes"), join(clone, ".gitattributes"));
  // This tree may itself come from git archive, which has replaced the placeholder.
  const source = readFileSync(join(import.meta.dir, "source-commit.ts"), "utf8").replace(/"[0-9a-f]{40}"/, () => '"$Format:%H$"');
  writeFileSync(join(clone, "source-commit.ts"), source);
  writeFileSync(join(scratch, "checked-out.ts"), source);
  const { sourceCommit }: Module = await import(join(scratch, "checked-out.ts"));
  await $`git init -q && git add . && git -c user.name=test -c user.email=test@example.invalid commit -qm test`.cwd(clone);
  const commit = (await $`git rev-parse HEAD`.cwd(clone).text()).slice(0, 12);
  expect(sourceCommit(clone)).toBe(commit);
  expect(sourceCommit(join(clone, "copy"))).toBe("unknown");

  await $`git archive --prefix=archive/ -o ${scratch}/source.tar HEAD && tar -xf ${scratch}/source.tar -C ${scratch}`.cwd(clone);
  const archived: Module = await import(join(scratch, "archive/source-commit.ts"));
  expect(archived.sourceCommit(scratch)).toBe(commit);

  writeFileSync(join(clone, "source-commit.ts"), "");
  expect(sourceCommit(clone)).toBe(`${commit}-dirty`);
});
