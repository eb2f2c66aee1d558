/** How long the randomized suites run, and how a failure is repeated. */

/** An integer from the environment. @throws RangeError when it is set to something else. */
export function integer(name: string, otherwise: number): number {
  const text = process.env[name];
  if (text === undefined || text === "") return otherwise;
  const value = Number(text);
  if (!Number.isSafeInteger(value) || value < 0) throw new RangeError(`${name}: expected a whole number, got ${text}`);
  return value;
}

/** Operations of the model test. */
export const OPERATIONS = integer("KISEKI_TEST_OPS", 10_000);
/** The random seed. It is fixed, so that a result depends only on the change under test. `scripts/test --long` sets a new one. */
export const SEED = integer("KISEKI_TEST_SEED", 20_261_122);
/** As many consecutive seeds as this variable asks for, from SEED on. */
export const seedsOf = (variable: string): number[] => Array.from({ length: integer(variable, 1) }, (_, index) => SEED + index);
/** How long the two-mount soak takes, in seconds. */
export const SOAK_S = integer("KISEKI_TEST_SOAK_S", 15);
/** The number of invalid responses sent to one mount. */
export const INVALID_RESPONSES = integer("KISEKI_TEST_LIES", 100);
/** The number of kills in the crash test. */
export const CRASHES = integer("KISEKI_TEST_CRASHES", 9);

/** The number of kills in the cluster's crash test. scripts/test sets the short form: each kind of process once. */
export const CLUSTER_KILLS = integer("KISEKI_TEST_CLUSTER_KILLS", 50);

/** The number of network faults between a cluster's hosts. 18 covers every kind. */
export const PARTITIONS = integer("KISEKI_TEST_PARTITIONS", 18);

/** The half years of the ageing test. Its credentials last for 19. */
export const AGEING_CYCLES = integer("KISEKI_TEST_AGEING_CYCLES", 6);

/** The consecutive seeds of the ageing test's concurrent jobs. */
export const AGEING_SEEDS = integer("KISEKI_TEST_AGEING_SEEDS", process.env.KISEKI_TEST_LONG === undefined ? 1 : 12);

/** How long the simulator runs, in seconds. */
export const SIMULATOR_S = integer("KISEKI_TEST_SIMULATOR_S", process.env.KISEKI_TEST_LONG === undefined ? 60 : 3_600);

/** The first line of a failing test's output. */
export function howToRepeat(file: string): string {
  return `repeat with KISEKI_TEST_SEED=${SEED} scripts/test ${file}`;
}

/** Random choices that a seed repeats (mulberry32). */
export class Chance {
  #state: number;

  constructor(seed: number) {
    this.#state = seed >>> 0;
  }

  /** An integer from 0 to `limit` - 1. */
  below(limit: number): number {
    this.#state = (this.#state + 0x6d2b79f5) >>> 0;
    let t = Math.imul(this.#state ^ (this.#state >>> 15), this.#state | 1);
    t ^= t + Math.imul(t ^ (t >>> 7), t | 61);
    return ((t ^ (t >>> 14)) >>> 0) % limit;
  }

  pick<T>(from: readonly T[]): T {
    return from[this.below(from.length)] as T;
  }
}
