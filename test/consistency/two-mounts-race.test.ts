/**
 * Four processes work concurrently on two mounts of one namespace. After close() or fsync(), the other mount sees the change despite its
 * caches. Races result in one order, no lost updates, no directory cycles and exact link counts.
 * KISEKI_TEST_SOAK_S lengthens the soak. KISEKI_TEST_SEED repeats it.
 */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { Driver } from "../random/driver.ts";
import { Chance, howToRepeat, SEED, SOAK_S } from "../random/settings.ts";
import { cleanUp, TestMount, TestNode } from "../support/harness.ts";
import { IS_LONG } from "../support/long.ts";

const TIMEOUT_MS = 120_000;
const L1_MIB = 64;
/** The memory that a client may use in addition to L1. */
const BESIDE_L1_MIB = 200;
const KIB = 1024;
/** Around a page, the inline limit, a block, a chunk. */
const SIZES = [1, 100, 4 * KIB, 32 * KIB, 32 * KIB + 1, 64 * KIB, 300 * KIB, 4 * 1024 * KIB + 5];
/** Two on each mount. */
const RACERS = 4;
/** The soak repeats these races, so the default run needs few rounds of each. */
const [APPEND_ROUNDS, CHURN_ROUNDS, WRITTEN_BLOCKS, DIRECTORY_MOVES] = IS_LONG ? [3, 2, 400, 120] : [1, 1, 200, 60];

let mounts: [TestMount, TestMount];
let racers: Driver[];
let node: TestNode;
let directories = 0;
const chance = new Chance(SEED);

beforeAll(async () => {
  console.log(howToRepeat("two-mounts-race"));
  node = await TestNode.start();
  const options = { args: ["--cache-l1-max", `${L1_MIB}M`] };
  mounts = [await TestMount.mount(node, options), await TestMount.mount(node, options)];
  racers = Array.from({ length: RACERS }, () => new Driver("racer.py"));
}, TIMEOUT_MS);
afterAll(cleanUp);

/** The racers with even numbers work on the first mount, the others on the second. */
function pathFor(racer: number, path: string): string {
  return join((mounts[racer % 2] as TestMount).path, path);
}

function ask<T>(racer: number, what: string, args: readonly unknown[]): Promise<T> {
  return (racers[racer] as Driver).call<T>(what, args);
}

/** Runs the same call on all racers concurrently. */
function race<T>(what: string, argsOf: (racer: number) => readonly unknown[]): Promise<T[]> {
  return Promise.all(racers.map((_, racer) => ask<T>(racer, what, argsOf(racer))));
}

async function newDirectory(purpose: string): Promise<string> {
  const name = `${purpose}-${++directories}`;
  expect(await ask(0, "call", ["mkdir", pathFor(0, name)])).toEqual(["ok", null]);
  const [found] = await ask<[string]>(1, "call", ["stat", pathFor(1, name)]);
  expect(found).toBe("ok");
  return name;
}

interface Tree {
  entries: Record<string, unknown[]>;
  wrong: string[];
}

/** Both mounts show the same tree, and its link counts are right. */
async function expectSameTree(directory: string): Promise<Tree> {
  const [first, second] = await Promise.all([ask<Tree>(0, "tree", [pathFor(0, directory)]), ask<Tree>(1, "tree", [pathFor(1, directory)])]);
  expect(first.wrong).toEqual([]);
  expect(second.wrong).toEqual([]);
  expect(second.entries).toEqual(first.entries);
  return first;
}

const sum = (counts: readonly number[]): number => counts.reduce((all, one) => all + one, 0);

test(
  "[SHARE-1] open() on one mount sees the data of a close() or fsync() on the other, whatever it had cached",
  async () => {
    const directory = await newDirectory("close-to-open");
    for (let round = 0; round < 60; round++) {
      const path = join(directory, chance.pick(["f", "g"]));
      const [writer, reader] = round % 2 === 0 ? [0, 1] : [1, 0];
      const size = chance.pick(SIZES);
      const text = `round ${round}.`;
      await ask(writer, "write", [pathFor(writer, path), text, chance.pick(["close", "fsync"]), size]);
      const wrong = await ask<string | null>(reader, "expect", [pathFor(reader, path), text, size]);
      expect({ round, size, wrong }).toEqual({ round, size, wrong: null });
      if (chance.below(2) === 0) await ask(reader, "hold", [pathFor(reader, path)]);
      if (chance.below(3) === 0) await ask(chance.below(2), "release", []);
    }
    await race("release", () => []);
  },
  TIMEOUT_MS,
);

async function raceAppenders(count: number): Promise<void> {
  const path = join(await newDirectory("append"), "log");
  const counts = await race<number>("append", (racer) => [pathFor(racer, path), `w${racer}`, count, SEED + racer + directories]);
  const expected = Object.fromEntries(counts.map((acknowledged, racer) => [`w${racer}`, acknowledged]));
  for (const racer of [0, 1]) expect(await ask<string | null>(racer, "check_appended", [pathFor(racer, path), expected])).toBeNull();
}

test(
  "[WRITE-6] O_APPEND writers on both mounts lose nothing, and each record stays whole",
  async () => {
    for (let round = 0; round < APPEND_ROUNDS; round++) await raceAppenders(100);
  },
  TIMEOUT_MS,
);

async function raceWriters(blocks: number, length: number): Promise<void> {
  const path = join(await newDirectory("blocks"), "file");
  await race("write_blocks", (racer) => [pathFor(racer, path), `w${racer}`, racer, RACERS, blocks, length, SEED + racer + directories]);
  const whos = racers.map((_, racer) => `w${racer}`);
  for (const racer of [0, 1]) expect(await ask<unknown[]>(racer, "check_blocks", [pathFor(racer, path), whos, blocks, length])).toEqual([]);
}

test(
  "writers of one file on both mounts keep each other's bytes",
  async () => {
    for (const length of [100, 1000, 4096, 70_000]) await raceWriters(WRITTEN_BLOCKS, length);
  },
  TIMEOUT_MS,
);

async function raceCreators(names: number): Promise<void> {
  const directory = await newDirectory("excl");
  const all = ["file", "folder", "symlink", "link"].flatMap((kind) => Array.from({ length: names }, (_, i) => `${kind}-${i}`));
  const won = await race<string[]>("claim", (racer) => [pathFor(racer, directory), `w${racer}`, all, SEED + racer]);
  expect(won.flat().sort()).toEqual([...all].sort());
  await expectSameTree(directory);
}

test(
  "[ATOMIC-3] exactly one of the processes that race to create a name succeeds",
  async () => {
    await raceCreators(40);
  },
  TIMEOUT_MS,
);

async function raceDirectories(count: number): Promise<void> {
  const directory = await newDirectory("folders");
  const names = Array.from({ length: 8 }, (_, i) => `d${i}`);
  for (const name of names) expect(await ask(0, "call", ["mkdir", join(pathFor(0, directory), name)])).toEqual(["ok", null]);
  const done = await race<number>("move_folders", (racer) => [pathFor(racer, directory), count, SEED + racer + directories]);
  expect(sum(done)).toBeGreaterThan(0);
  const { entries } = await expectSameTree(directory);
  // A directory that was moved into itself would be unreachable.
  const found = Object.keys(entries).map((path) => path.split("/").at(-1));
  expect(found.sort()).toEqual(names);
}

test(
  "[ATOMIC-2] directories that are renamed into each other stay one tree",
  async () => {
    await raceDirectories(DIRECTORY_MOVES);
  },
  TIMEOUT_MS,
);

async function raceChurn(count: number): Promise<void> {
  const directory = await newDirectory("churn");
  const done = await race<number>("churn", (racer) => [pathFor(racer, directory), count, SEED + racer + directories]);
  expect(sum(done)).toBeGreaterThan(0);
  await expectSameTree(directory);
}

test(
  "[ATTR-3] creating, linking, renaming and removing in one directory leaves one state with exact link counts",
  async () => {
    for (let round = 0; round < CHURN_ROUNDS; round++) await raceChurn(200);
  },
  TIMEOUT_MS,
);

/** Resident memory in MiB. */
function residentMib(pid: number): number {
  const [, kib] = /VmRSS:\s+(\d+) kB/.exec(readFileSync(`/proc/${pid}/status`, "utf8")) ?? [];
  return Number(kib) / 1024;
}

test(
  `soak: all of these races for ${SOAK_S} s, in bounded memory`,
  async () => {
    const end = performance.now() + SOAK_S * 1000;
    const races = [
      () => raceAppenders(60),
      () => raceWriters(120, 9_000),
      () => raceCreators(15),
      () => raceDirectories(60),
      () => raceChurn(120),
    ];
    let rounds = 0;
    while (performance.now() < end) {
      await chance.pick(races)();
      rounds++;
    }
    const resident = mounts.map(({ pid }) => Math.round(residentMib(pid)));
    console.log(`${rounds} rounds; clients ${resident.join(" and ")} MiB, node ${residentMib(node.pid).toFixed(0)} MiB`);
    for (const mib of resident) expect(mib).toBeLessThan(L1_MIB + BESIDE_L1_MIB);
  },
  SOAK_S * 1000 + 60_000,
);
