/** Plays rounds in directories that show one filesystem, and judges each. */
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import { Chance } from "../../random/settings.ts";
import type { Callers, Outcome } from "./callers.ts";
import { type Call, show } from "./history.ts";
import { checkOrder } from "./order.ts";
import { MOUNTS, PROFILES, type Profile, type Round } from "./profiles.ts";
import { durationMs, findStall, followsChangeOfCachedName } from "./stalls.ts";

/** The default of entry_timeout. */
export const ENTRY_TIMEOUT_MS = 5_000;
/** A call that waits for names to time out takes up to 5.5 s. A busy machine alone can cause 3 s. */
const CALL_MAX_MS = 4_000;
/** A mount that cannot read its callers' stacks may wait for the timeout of a cached name that has really changed (LIMITS.md). */
const TIMED_OUT_MAX_MS = ENTRY_TIMEOUT_MS + 1_000;
/** Longer than the 10 s after which the node cuts off a client, so that a report tells a stall from a hang. */
const HANG_MS = 15_000;
/** A fault may delay any call, but not for ever. */
const HANG_IN_FAULT_MS = 90_000;
/** The summary counts the rounds that have a call of this length. */
const SLOW_MS = 1_000;
/** This file gets all calls of each round that has no order. */
const HISTORY_FILE = process.env.KISEKI_TEST_NAMES_HISTORIES;

interface Struck {
  /** The mounts for which SHARE-2 is suspended. */
  readonly disturbed: readonly number[];
  /** The mount that has got a new process. */
  readonly restarted?: number;
}

interface Mounts {
  readonly hasTrash?: boolean;
  /** Whether the mounts cannot read their callers' kernel stacks. */
  readonly hidesStacks?: boolean;
}

export interface Played {
  readonly title: string;
  readonly round: Round;
  readonly roots: readonly string[];
  /** The mount that has created the tree. */
  readonly creator: number;
  readonly outcome: Outcome;
}

export class Rounds {
  readonly violations: string[] = [];
  /** `undecided` counts the rounds whose search for an order was given up. */
  readonly counts = { rounds: 0, calls: 0, slow: 0, undecided: 0 };
  /** No further round can be played. */
  hasHung = false;
  readonly #callers: Callers;
  readonly #paths: readonly string[];
  readonly #hasTrash: boolean;
  readonly #hidesStacks: boolean;

  /** `paths` has a directory for each mount. */
  constructor(callers: Callers, paths: readonly string[], { hasTrash = false, hidesStacks = false }: Mounts = {}) {
    this.#callers = callers;
    this.#hidesStacks = hidesStacks;
    this.#paths = paths;
    this.#hasTrash = hasTrash;
  }

  /** Makes a round's concurrent calls. The same arguments give the same calls. */
  async play(profile: Profile, seed: number, index: number, isInFault = false): Promise<Played> {
    const title = `${profile}, seed ${seed}, round ${index}`;
    const chance = new Chance(Bun.hash.crc32(title));
    const round = PROFILES[profile](chance);
    const name = `round-${++this.counts.rounds}`;
    const roots = this.#paths.map((path) => join(path, name));
    // A mount that has not looked yet has no lease, and the tree's creator may still have its exclusive ones.
    const coldPercent = chance.pick([0, 0, 50, 100]);
    const processes = round.processes.map((calls, process) => [
      process < MOUNTS && chance.below(100) >= coldPercent ? round.survey(process) : [],
      calls,
    ]);
    const setUp = { mount: chance.below(MOUNTS), tree: round.tree, isFlushed: chance.below(2) === 0 };
    const { lasting } = round;
    const outcome = await this.#callers.run({ roots, setUp, lasting, processes, hangMs: isInFault ? HANG_IN_FAULT_MS : HANG_MS });
    return { title, round, roots, creator: setUp.mount, outcome };
  }

  /** Looks at the round's tree from each mount, and judges all its calls. `fault` has struck during `play`. */
  async judge({ title, round, roots, creator, outcome }: Played, fault?: Struck): Promise<void> {
    const { disturbed = [], restarted } = fault ?? {};
    const note = (violation: string | null): void => void (violation !== null && this.violations.push(`${title}: ${violation}`));
    const limitOf = (call: Call): number =>
      this.#hidesStacks && followsChangeOfCachedName(call, { tree: round.tree, calls: outcome.calls }, creator)
        ? TIMED_OUT_MAX_MS
        : CALL_MAX_MS;
    note(findStall(outcome, fault === undefined ? limitOf : () => HANG_IN_FAULT_MS));
    this.hasHung ||= !outcome.isComplete;
    if (this.hasHung) return;
    const processes = roots.map((_, mount) => [round.survey(mount)]);
    const survey = await this.#callers.run({ roots, lasting: round.lasting, processes, hangMs: HANG_MS });
    note(findStall(survey, () => CALL_MAX_MS));
    this.hasHung = !survey.isComplete;
    if (this.hasHung) return;
    const startMs = outcome.calls[0].beginMs;
    const calls = [...outcome.calls.map((call) => ({ ...call, isDisturbed: disturbed.includes(call.mount) })), ...survey.calls].map(
      (call) => ({ ...call, beginMs: call.beginMs - startMs, endMs: call.endMs - startMs }),
    );
    const verdict = checkOrder({ tree: round.tree, calls, hasTrash: this.#hasTrash, allowsOldPlaces: round.allowsOldPlaces, restarted });
    if (verdict.is !== "ordered" && HISTORY_FILE !== undefined)
      appendFileSync(HISTORY_FILE, `${[title, ...calls.toSorted((a, b) => a.beginMs - b.beginMs).map(show)].join("\n")}\n`);
    if (verdict.is === "violation") note(verdict.report);
    if (verdict.is === "undecided") console.log(`${title}: the search was given up; so far, ${verdict.report}`);
    this.counts.calls += calls.length;
    this.counts.undecided += Number(verdict.is === "undecided");
    this.counts.slow += Number(outcome.calls.some((call) => durationMs(call, outcome.pauses) > SLOW_MS));
  }
}
