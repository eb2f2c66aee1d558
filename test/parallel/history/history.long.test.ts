/** The jobs of history.test.ts with the seed's choice of calls, delays and faults, and with queues of seconds. */
import { afterEach, expect, test } from "bun:test";
import { Chance, howToRepeat } from "../../random/settings.ts";
import { cleanUp } from "../../support/harness.ts";
import { FAULTS } from "./faults.ts";
import { SETTINGS, Site } from "./site.ts";

const JOBS = 20;
const MIXES = ["all", "records", "log", "grid", "mapped"] as const;

afterEach(cleanUp);
console.log(howToRepeat("--long history.long"));

test.each(SETTINGS)("[SHARE-12] each append ends although the queue for the file takes seconds: %j", async (setting) => {
  const site = await Site.start(setting, 6);
  expect(await site.violations({ mix: "queue", calls: 2, ranksPerMount: 1, roundTripMs: 300 })).toEqual([]);
});

const jobs = SETTINGS.flatMap((setting) => {
  const chance = new Chance(setting.seed);
  return Array.from({ length: JOBS }, (_, index) => ({
    ...setting,
    mix: MIXES[index % MIXES.length],
    ...chance.pick([
      { roundTripMs: 0, calls: 400 },
      { roundTripMs: 4, calls: 100 },
      { roundTripMs: 40, calls: 15 },
    ]),
    mounts: 2 + chance.below(3),
    faults: Array.from({ length: chance.below(4) }, () => chance.pick(FAULTS)),
  }));
});

test.each(jobs)("[SHARE-3, SHARE-10] job %# has one order: %j", async (job) => {
  const site = await Site.start(job, job.mounts);
  expect(await site.violations(job)).toEqual([]);
});
