/** Every page runs from top to bottom as printed, and prints what it shows. */
import { afterAll, expect, setDefaultTimeout, test } from "bun:test";
import { Slots } from "#common/async/slots.ts";
import { REPO } from "../runner/repo.ts";
import { cleanUp } from "../support/resources.ts";
import { run } from "../support/run.ts";
import { stepsOf } from "./console-blocks.ts";
import { GUIDES, OWN_TESTS } from "./guides.ts";
import { quickstartInOwnCheckout } from "./own-checkout.ts";
import { planOf } from "./page-plan.ts";
import { readPage, runGuide, stepsToRun } from "./run-guide.ts";

// A page's time includes its wait for a machine.
setDefaultTimeout(900_000);
afterAll(cleanUp);

/** The set-ups of EXAMPLES.md run with the pages that link to them. */
const PAGES = ["README.md", ...new Bun.Glob("docs/**/*.md").scanSync({ cwd: REPO })]
  .filter((path) => path !== "docs/start/EXAMPLES.md" && planOf(readPage(path)).length > 0)
  .sort();

test("every guide with commands shows output, and guides.ts names only such pages", () => {
  const guides = PAGES.filter((path) => /^docs\/(use|operate)\//.test(path));
  expect(guides.filter((path) => stepsOf(readPage(path)).every(({ output }) => output === ""))).toEqual([]);
  expect(PAGES).toEqual(expect.arrayContaining(Object.keys({ ...GUIDES, ...OWN_TESTS })));
});

/** A page spends much of its time waiting, so a few run at once. */
const machines = new Slots(3);

for (const path of PAGES.filter((page) => !(page in OWN_TESTS) && stepsToRun(page, GUIDES[page]).length > 0)) {
  test.concurrent(`${path} runs as printed`, async () => {
    await machines.take();
    await runGuide(path, GUIDES[path]).finally(machines.give);
  });
}

test("scripts/quickstart installs, mounts, copies a tree and finds it again", async () => {
  const { status, stdout, stderr } = await run(quickstartInOwnCheckout(), [], { timeoutMs: 240_000 });
  expect({ status, stderr: status === 0 ? "" : stderr }).toEqual({ status: 0, stderr: "" });
  expect(stdout).toContain("all the same");
});
