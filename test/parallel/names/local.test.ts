/** The checker demands no more than a local filesystem gives. Under scripts/test, the temporary directory is on ext4. */
import { afterAll, expect, test } from "bun:test";
import { howToRepeat, SEED } from "../../random/settings.ts";
import { Account } from "../../support/account.ts";
import { IS_LONG } from "../../support/long.ts";
import { cleanUp } from "../../support/resources.ts";
import { Callers } from "./callers.ts";
import { ALL_PROFILES, MOUNTS } from "./profiles.ts";
import { Rounds } from "./rounds.ts";

const ROUNDS = IS_LONG ? 300 : 5;

afterAll(cleanUp);
console.log(howToRepeat("names/local"));

test.each(ALL_PROFILES)("the calls of the profile %s have one order in a local directory", async (profile) => {
  const account = new Account("user");
  const rounds = new Rounds(await Callers.start(account), Array(MOUNTS).fill(account.home));
  for (let index = 0; index < ROUNDS; index++) await rounds.judge(await rounds.play(profile, SEED, index));
  expect(rounds.violations.join("\n\n")).toBe("");
  expect(rounds.counts).toMatchObject({ rounds: ROUNDS, undecided: 0 });
});
