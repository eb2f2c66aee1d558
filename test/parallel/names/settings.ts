/** The variables that choose among the jobs of the suites for names. */
import { integer, seedsOf } from "../../random/settings.ts";
import { MOUNT_KINDS } from "../../support/mount/kinds.ts";
import { PROFILES } from "./profiles.ts";

/** Each job runs once in each of these. */
export const SETTINGS = seedsOf("KISEKI_TEST_NAMES_SEEDS").flatMap((seed) => MOUNT_KINDS.map((kind) => ({ kind, seed })));
/** Whether a job plays its remaining rounds after a violation. */
export const GOES_ON = integer("KISEKI_TEST_NAMES_KEEP_GOING", 0) > 0;

const ONLY = process.env.KISEKI_TEST_NAMES_PROFILE;
if (ONLY !== undefined && ONLY !== "each" && !(ONLY in PROFILES))
  throw new Error(`KISEKI_TEST_NAMES_PROFILE=${ONLY}: give one of ${Object.keys(PROFILES).join(", ")}, or each`);

/** The jobs of the chosen profile, with the chosen number of rounds. A job of "each" repeats the others, so it runs only if chosen. */
export function chosen<Job extends { profile: string; rounds: number }>(jobs: readonly Job[]): Job[] {
  return jobs
    .filter(({ profile }) => (ONLY === undefined ? profile !== "each" : profile === ONLY))
    .map((job) => ({ ...job, rounds: integer("KISEKI_TEST_NAMES_ROUNDS", job.rounds) }));
}
