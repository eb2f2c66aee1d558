/** `bun test` without a path: the tests that pass in a fresh clone, for any user, within 3 minutes on two cores. */
import { availableParallelism } from "node:os";
import { SEED } from "../random/settings.ts";
import { RunLog } from "./log.ts";
import { missingFor, needsOf, SMOKE_TEST } from "./needs.ts";
import { plan, testFiles, withinBudget } from "./plan.ts";
import { interruptSignal, runJobs } from "./schedule.ts";

/** For the sum of the recorded times. Three files run at once, so two cores take about half of it. */
const BUDGET_S = 240;

/** The selection is the same on every machine, except for the smoke test. `leftOut` is one line. */
export async function plainSelection(): Promise<{ files: string[]; leftOut: string }> {
  const all = testFiles();
  const units = all.filter((path) => !path.startsWith("test/"));
  const portable = units.filter((path) => needsOf(path).length === 0);
  const fast = withinBudget(plan(portable, "default", portable, {}), BUDGET_S).map(({ path }) => path);
  const canMount = (await missingFor(SMOKE_TEST)).length === 0;
  const parts = [
    ...(canMount ? [] : ["the smoke test (FUSE is not usable)"]),
    `${units.length - portable.length} unit test files that need root or packages`,
    `${portable.length - fast.length} slow ones`,
    `and ${all.length - units.length - 1} suites in test/`,
  ];
  return { files: canMount ? [SMOKE_TEST, ...fast] : fast, leftOut: `left out: ${parts.join(", ")}; see scripts/test --help` };
}

/** Each file has its own process, as in scripts/test. Returns whether all passed. */
export async function runPlain(): Promise<boolean> {
  const { files, leftOut } = await plainSelection();
  const log = new RunLog(SEED, console.log);
  // A unit test is one process, which often waits.
  const concurrency = { always: availableParallelism() + 1, whileIdle: 2 * availableParallelism() };
  const jobs = plan(files, "default", files, process.env);
  await runJobs(jobs, { seed: SEED, keepGoing: true, interrupt: interruptSignal(), concurrency }, log);
  return log.finish(leftOut);
}
