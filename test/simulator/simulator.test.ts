/** Runs the simulator (docs/internals/SIMULATOR.md). It needs a process of its own, because it replaces the timers and node:fs. */
import { expect, test } from "bun:test";
import { fileURLToPath } from "node:url";
import { SEED, SIMULATOR_S } from "../random/settings.ts";

const MAIN = new URL("./main.ts", import.meta.url);
const SABOTAGED = new URL("./sabotaged.ts", import.meta.url);
/** With their share of the time. */
const TOPOLOGIES = [
  { topology: "node", share: 2 / 3 },
  { topology: "cluster", share: 1 / 3 },
];
const REPLAYED_SEEDS = 2;
/** For the seeds of a test, and for the last one that begins before the time is up. */
const TIMEOUT_MS = 300_000;

async function simulate(entry: URL, ...options: (string | number)[]): Promise<{ status: number; output: string }> {
  const child = Bun.spawn([process.execPath, fileURLToPath(entry), ...options.map(String)], { stderr: "pipe" });
  const [stdout, stderr, status] = await Promise.all([child.stdout.text(), child.stderr.text(), child.exited]);
  return { status, output: stdout + stderr };
}

test.each(TOPOLOGIES)(
  "no seed breaks a promise: $topology",
  async ({ topology, share }) => {
    const { status, output } = await simulate(MAIN, "--topology", topology, "--seed", SEED, "--seconds", Math.ceil(share * SIMULATOR_S));
    console.log(output);
    expect(output).toMatch(/^[1-9]\d* seeds from \d+, 0 with findings\n$/);
    expect(status).toBe(0);
  },
  SIMULATOR_S * 1_000 + TIMEOUT_MS,
);

test.each(TOPOLOGIES)(
  "a seed replays identically in another process, without the seeds before it: $topology",
  async ({ topology }) => {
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
