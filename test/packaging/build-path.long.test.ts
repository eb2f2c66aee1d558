/** Builds this working tree in two directories, whose paths have the same length. */
import { afterAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { basename, join } from "node:path";
import { cleanUp, runOk, tempDirectory } from "../support/harness.ts";

const BUILD_TIMEOUT_MS = 1_200_000;
const REPO = join(import.meta.dir, "../..");
const COPY_AND_BUILD = `
  tar -C "$0" --exclude='./dist/kiseki*' --exclude=./dist/packages --exclude=./.git --exclude=./test --exclude=./node_modules -c . | tar -x
  cp -al "$0/node_modules/." node_modules 2> /dev/null || cp -a "$0/node_modules/." node_modules
  node_modules/.bin/bun scripts/build.ts`;

afterAll(cleanUp);

async function build(): Promise<Buffer> {
  const directory = tempDirectory("build-");
  await runOk("bash", ["-eo", "pipefail", "-c", COPY_AND_BUILD, REPO], { cwd: directory, timeoutMs: BUILD_TIMEOUT_MS });
  const binary = readFileSync(join(directory, "dist/kiseki"));
  expect(binary.indexOf(basename(directory))).toBe(-1);
  return binary;
}

test(
  "the binary does not hold the directory of its build, and two directories give the same bytes",
  async () => {
    expect((await build()).equals(await build())).toBeTrue();
  },
  2 * BUILD_TIMEOUT_MS,
);
