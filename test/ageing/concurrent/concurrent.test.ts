/**
 * All maintenance at once, while users write, near a quota or a full disk. No job or write fails, each backup restores the files that have
 * not changed since, and the usage ends no higher than the users' data.
 */
import { afterEach, expect, test } from "bun:test";
import { AGEING_SEEDS, SEED } from "../../random/settings.ts";
import { cleanUp } from "../../support/harness.ts";
import { BusyDay } from "./busy-day.ts";

const TIMEOUT_MS = 900_000;

afterEach(cleanUp);

test.each(Array.from({ length: AGEING_SEEDS }, (_, i) => SEED + i))(
  "[COMPACT-2, COMPACT-3, CRED-7] concurrent maintenance harms no write, backup or quota, with KISEKI_TEST_SEED=%d",
  async (seed) => {
    const day = new BusyDay(seed);
    await day.run();
    const times = [...day.times].map(([job, [from, to]]) => `${job} ${from}-${to}`).join(", ");
    expect(day.findings, `near the ${day.site.limit}, in milliseconds: ${times}`).toEqual([]);
  },
  TIMEOUT_MS,
);
