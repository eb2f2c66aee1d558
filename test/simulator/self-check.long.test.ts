/** The simulator itself: a seed replays, and planted faults are found. */
import { expect, test } from "bun:test";
import { SEED } from "../random/settings.ts";
import { MAIN, SABOTAGED, simulate, TIMEOUT_MS } from "./run-simulator.ts";

const REPLAYED_SEEDS = 2;

test.each(["node", "cluster"])(
  "a seed replays identically in another process, without the seeds before it: %s",
  async (topology) => {
    const digests = async (seed: number, count: number): Promise<string[]> =>
      (await simulate(MAIN, "--topology", topology, "--seed", seed, "--count", count, "--keep-going", "--digests")).output.match(
        /^seed .* events, history \w+$/gm,
      ) ?? [];
    const all = await digests(SEED, REPLAYED_SEEDS);
    expect(new Set(all.map((line) => line.split(" ").at(-1))).size).toBe(REPLAYED_SEEDS);
    expect(await digests(SEED + REPLAYED_SEEDS / 2, REPLAYED_SEEDS / 2)).toEqual(all.slice(REPLAYED_SEEDS / 2));
  },
  TIMEOUT_MS,
);

test(
  "a broken client is found, and the printed command replays the finding",
  async () => {
    const found = await simulate(SABOTAGED, "appends-twice", "--workloads", "log", "--seed", 1, "--count", 100);
    const [finding] = found.output.match(/^ *[\d.]+ FINDING +an append is stored twice: .*$/m) ?? [];
    const [, options] = found.output.match(/^replay: \S+ test\/simulator\/main.ts (.*)$/m) ?? [];
    expect(finding).toBeString();
    expect(found.status).toBe(1);
    expect((await simulate(SABOTAGED, "appends-twice", ...options.split(" "))).output).toContain(finding);
  },
  TIMEOUT_MS,
);

test.each([
  { bug: "no-references", rule: "a referenced chunk is deleted" },
  { bug: "no-holds", rule: "an uncommitted upload is deleted" },
])(
  "a wrong deletion is found when it happens: $bug",
  async ({ bug, rule }) => {
    const { status, output } = await simulate(SABOTAGED, bug, "--workloads", "archive", "--faults", "gc", "--seed", 1, "--count", 100);
    expect(output.match(/^seed \d+: ([^:]+)/m)?.[1]).toBe(rule);
    expect(status).toBe(1);
  },
  TIMEOUT_MS,
);

test.each([
  { bug: "no-range-recall", fault: "gc" },
  { bug: "late-flush-wins", fault: "partition" },
])(
  "[SHARE-3, SHARE-10] a breach of POSIX order is found: $bug",
  async ({ bug, fault }) => {
    const { status, output } = await simulate(SABOTAGED, bug, "--workloads", "order", "--faults", fault, "--seed", 1, "--count", 100);
    expect(output.match(/^seed \d+: ([^:]+)/m)?.[1]).toMatch(/^a (read|size) is out of order$/);
    expect(status).toBe(1);
  },
  TIMEOUT_MS,
);

test("a wrong option is a usage error", async () => {
  const { status, output } = await simulate(MAIN, "--seed", "many");
  expect(output).toStartWith("--seed: give a whole number");
  expect(status).toBe(2);
});
