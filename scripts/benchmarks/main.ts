/** The command line of scripts/bench. */
import { existsSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { Command, InvalidArgumentError } from "commander";
import { cleanUp, KISEKI } from "#test/support/harness.ts";
import { buildCommit } from "#test/support/releases.ts";
import { progressOf } from "./harness/progress.ts";
import { comparisonOf, tableOf } from "./harness/report.ts";
import type { Measured } from "./harness/results.ts";
import { runTable } from "./harness/rounds.ts";
import type { Table } from "./harness/scenario.ts";
import { versionOf } from "./harness/version.ts";
import { publish } from "./publish.ts";
import { benchBandwidth } from "./scaling/bandwidth.ts";
import { benchCluster, benchFailover } from "./scaling/cluster.ts";
import { benchDeletion } from "./scaling/deletion.ts";
import { benchIdleConnections } from "./scaling/idle-connections.ts";
import { benchReaders } from "./scaling/readers.ts";
import { benchServerCost } from "./scaling/server-cost.ts";
import { CACHE_ENCRYPTION } from "./tables/cache-encryption.ts";
import { IDLE } from "./tables/idle.ts";
import { IMPORTS, S3_IMPORTS } from "./tables/imports.ts";
import { KEPT_POOLS, KEPT_START } from "./tables/kept-pools.ts";
import { LATENCY } from "./tables/latency.ts";
import { MODELS } from "./tables/models.ts";
import { MOUNT_CPU } from "./tables/mount-cpu.ts";
import { MOUNTERS } from "./tables/mounters.ts";
import { PARALLEL } from "./tables/parallel.ts";
import { SHARING } from "./tables/sharing.ts";
import { STREAMS } from "./tables/streams.ts";
import { TRAINING } from "./tables/training.ts";
import { WORKLOADS } from "./tables/workloads.ts";

const REPO = join(import.meta.dir, "../..");
/** The tables of docs/reference/BENCHMARKS.md, which a run without words measures. */
const PUBLISHED = [TRAINING, MOUNTERS, KEPT_POOLS, KEPT_START, MODELS, CACHE_ENCRYPTION, WORKLOADS, LATENCY, STREAMS, PARALLEL];
const TABLES = [...PUBLISHED, IMPORTS, S3_IMPORTS, MOUNT_CPU, SHARING, IDLE];
/** The figures of docs/internals/COSTS.md, from which docs/reference/SCALING.md calculates. Each returns Markdown. */
const SCALING: Readonly<Record<string, () => Promise<string>>> = {
  "scaling-bandwidth": benchBandwidth,
  "scaling-cpu": benchServerCost,
  "scaling-deletion": benchDeletion,
  "scaling-cluster": benchCluster,
  "scaling-failover": benchFailover,
  "scaling-connections": benchIdleConnections,
  "scaling-readers": benchReaders,
};

interface Options {
  readonly rounds?: number;
  readonly size: number;
  readonly peers: boolean;
  readonly against: readonly string[];
  readonly publish?: boolean;
}

function positive(isWhole: boolean): (text: string) => number {
  return (text) => {
    const value = Number(text);
    if (value > 0 && (isWhole ? Number.isInteger(value) : Number.isFinite(value))) return value;
    throw new InvalidArgumentError(`Give a positive ${isWhole ? "integer" : "number"}.`);
  };
}

/** A word selects a table, or the scenarios with a row that starts with it. */
function select(words: readonly string[]): Table[] {
  return TABLES.map((table) => ({
    ...table,
    scenarios: table.scenarios.filter(({ rows }) =>
      words.some((word) => word === table.name || rows.some(({ name }) => name.startsWith(word))),
    ),
  })).filter(({ scenarios }) => scenarios.length > 0);
}

const scalingOf = (words: readonly string[]): (() => Promise<string>)[] =>
  Object.entries(SCALING).flatMap(([name, benchmark]) => (words.some((word) => name.startsWith(word)) ? [benchmark] : []));

/** `name` is the path of a binary, or else a commit. */
async function binaryOf(name: string): Promise<string> {
  return existsSync(name) ? resolve(name) : await buildCommit(name, "aot");
}

/** The binaries by their labels: a commit's version, "itself" for the binary under test, or else the path. */
async function binariesOf(names: readonly string[]): Promise<Record<string, string>> {
  const binaries: Record<string, string> = {};
  for (const name of names) {
    const binary = await binaryOf(name);
    const label = existsSync(name) ? name : (await versionOf(binary)).version;
    binaries[binary === resolve(KISEKI) ? "itself" : label] = binary;
  }
  return binaries;
}

async function bench(words: readonly string[], { rounds, size, peers, against, publish: mustPublish = false }: Options): Promise<void> {
  const unknown = words.find((word) => select([word]).length + scalingOf([word]).length === 0);
  if (unknown !== undefined) throw new Error(`${unknown}: no such table or row; see docs/reference/BENCHMARKS.md`);
  const isFull = size === 1 && peers;
  const names = PUBLISHED.map(({ name }) => name);
  if (mustPublish && !(isFull && words.every((word) => names.includes(word))))
    throw new Error(`--publish: give only whole tables (${names.join(", ")}), without --size and --no-peers`);
  const isPage = mustPublish || words.length === 0;
  const plan = { rounds: rounds ?? null, size, hasPeers: peers, against: await binariesOf(against) };
  const results: Measured[] = [];
  for (const table of isPage ? PUBLISHED.filter(({ name }) => words.length === 0 || words.includes(name)) : select(words)) {
    const startMs = performance.now();
    const result = await runTable(table, plan);
    console.error(`${table.name} took ${Math.round((performance.now() - startMs) / 1_000)} s`);
    results.push(result);
    writeFileSync(join(REPO, "dist/bench.json"), JSON.stringify(results));
    console.log(`${tableOf(result)}\n`);
    if (against.length > 0) console.log(`${comparisonOf(result, Object.keys(plan.against))}\n`);
    if (isPage && isFull) await publish(result);
  }
  if (against.length > 0) console.log(`${progressOf(results)}\n`);
  for (const benchmark of scalingOf(words)) console.log(`${await benchmark().finally(cleanUp)}\n`);
}

await new Command("scripts/bench")
  .description(
    "Measures kiseki and its peers on this machine. A run of everything at full size rewrites the figures of README.md and of docs/reference/BENCHMARKS.md.",
  )
  .argument(
    "[words...]",
    `tables (${TABLES.map(({ name }) => name).join(", ")}), the start of rows' names, or ${Object.keys(SCALING).join(", ")}`,
  )
  .option("--rounds <count>", "the rounds of every scenario, instead of its own number", positive(true))
  .option("--size <factor>", "multiplies the number of files, and the size of large ones", positive(false), 1)
  .option("--no-peers", "measure only kiseki")
  .option(
    "--against <binary>",
    "also compare with another binary, or a commit of this repository; can be repeated",
    (name: string, earlier: string[]) => [...earlier, name],
    [],
  )
  .option("--publish", "rewrite the figures of the named tables")
  .action((words: string[], options: Options) =>
    bench(words, options).catch((error: unknown) => {
      console.error(`bench: ${error instanceof Error ? error.message : error}`);
      process.exitCode = 1;
    }),
  )
  .parseAsync();
// Stopping a test's node leaves a timer behind.
process.exit();
