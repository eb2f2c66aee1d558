/** Several processes on each of three mounts use one growing file at once. history.long.test.ts tries many more combinations. */
import { afterEach, expect, test } from "bun:test";
import { howToRepeat, OPERATIONS } from "../../random/settings.ts";
import { allowWarnings, cleanUp } from "../../support/harness.ts";
import { IS_LONG } from "../../support/long.ts";
import { FAULTS } from "./faults.ts";
import { SETTINGS, Site } from "./site.ts";

/** Of each process. */
const CALLS = Math.ceil(OPERATIONS / 100);
const RECORD_CALLS = IS_LONG ? 10 * CALLS : 200;

afterEach(cleanUp);
console.log(howToRepeat("history/history"));

test.each(SETTINGS)("[SHARE-3] a read finds each record while other processes extend the file: %j", async (setting) => {
  const site = await Site.start(setting, 2);
  expect(await site.violations({ mix: "records", calls: RECORD_CALLS })).toEqual([]);
});

test.each(SETTINGS)(
  "[SHARE-3, WRITE-6] concurrent writes, appends, truncates, reads, sizes and copies have one order: %j",
  async (setting) => {
    const site = await Site.start(setting, 3);
    for (const mix of ["log", "all"] as const)
      expect(await site.violations({ mix, calls: CALLS, roundTripMs: site.chance.pick([0, 2]) }), mix).toEqual([]);
  },
);

test.each(SETTINGS)(
  "[SHARE-10] the order holds across clean restarts and kills of the node and of mount processes: %j",
  async (setting) => {
    const site = await Site.start(setting, 3);
    const roundTripMs = site.chance.pick([2, 4, 8]);
    expect(await site.violations({ mix: "grid", calls: 1, roundTripMs, faults: ["node-restart"] })).toEqual([]);
    expect(await site.violations({ mix: "all", calls: 1, roundTripMs, faults: FAULTS })).toEqual([]);
  },
);

test.each(SETTINGS)(
  "[MAP-1, MAP-2] stores and loads share that order, also across restarts, kills and live upgrades: %j",
  async (setting) => {
    const site = await Site.start(setting, 3);
    expect(await site.violations({ mix: "mapped", calls: CALLS })).toEqual([]);
    expect(await site.violations({ mix: "mapped", calls: 1, roundTripMs: site.chance.pick([0, 2, 4]), faults: FAULTS })).toEqual([]);
  },
);

test.each(SETTINGS)("[MAP-2] no store is lost in a pause that outlasts a lease, or in a failover: %j", async (setting) => {
  const site = await Site.startOnCluster(setting, 3);
  expect(await site.violations({ mix: "slots", calls: 1, ranksPerMount: 2, faults: ["mount-pause"] })).toEqual([]);
  expect(await site.violations({ mix: "mapped", calls: 1, ranksPerMount: 2, faults: ["node-failover"] })).toEqual([]);
});

test.each(SETTINGS)("[SHARE-11] the same checks find violations on mounts with close-to-open consistency: %j", async (setting) => {
  allowWarnings("a mount with close-to-open consistency shares a file");
  const site = await Site.start(setting, 2, ["-o", "consistency=cto"]);
  expect(await site.violations({ mix: "records", calls: 50 })).toContainEqual(expect.stringMatching(/^(early end|old bytes): /));
});
