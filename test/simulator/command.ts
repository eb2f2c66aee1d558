/** The simulator's command line: runs seeds, and reports findings. */

import { existsSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseArgs } from "node:util";
import { Cluster } from "./cluster/cluster.ts";
import { runCrowd } from "./failover/crowd-run.ts";
import { OTHER_TENANTS, runHomes } from "./failover/homes-run.ts";
import { runKeys } from "./failover/keys-run.ts";
import { runUnfit } from "./failover/unfit-run.ts";
import type { Finding, History } from "./history.ts";
import { type Plan, runSeed } from "./run.ts";
import { scheduler } from "./runtime/scheduler.ts";
import { SingleNode } from "./single-node.ts";
import { createSite } from "./site.ts";
import { StoreRun } from "./store/store-run.ts";
import type { Topology } from "./topology.ts";
import type { World } from "./world.ts";

const USAGE = `usage: bun test/simulator/main.ts --seed N [--count N | --seconds N] [--topology NAME] [--s3 | --scenario NAME]
         [--workloads NAME,...] [--faults NAME,...] [--keep-going] [--history] [--digests]
Runs the seeds from N on, one by default. docs/internals/SIMULATOR.md has the details.
  --count, --seconds      run consecutive seeds up to this number or real time
  --topology              node (default), or cluster for three nodes with etcd
  --s3                    run the nodes on a store that misbehaves, without mounts
  --scenario              crowd (many mounts return to a slow node); or, always on a cluster,
                          unfit (nodes fail in part), homes (several tenants) or keys (key changes)
  --workloads, --faults   limit what a seed chooses from
  --keep-going            continue after a finding, and print one line for each
  --history               print every system call, fault and log line, with its virtual time in seconds
  --digests               print a hash of each history`;
const TOPOLOGIES: Record<string, new (world: World, isOnS3?: boolean) => Topology> = { node: SingleNode, cluster: Cluster };
const SCENARIOS: Record<string, Plan["main"]> = { crowd: runCrowd, unfit: runUnfit, homes: runHomes, keys: runKeys };
/** Lines of the history that are printed before a finding. */
const CONTEXT_LINES = 60;
/** SQLite's fsyncs are real, and cost nothing there. */
const MEMORY_DIRECTORY = "/dev/shm";

function parse(argv: string[]) {
  const [text, flag] = [{ type: "string" }, { type: "boolean" }] as const;
  const options = {
    seed: text,
    count: text,
    seconds: text,
    topology: text,
    s3: flag,
    scenario: text,
    workloads: text,
    faults: text,
    "keep-going": flag,
    history: flag,
    digests: flag,
  };
  const { values } = parseArgs({ args: argv, options });
  const whole = (name: "seed" | "count" | "seconds", otherwise: number | null): number => {
    const given = values[name];
    if (given === undefined && otherwise !== null) return otherwise;
    if (!/^\d{1,15}$/.test(given ?? "")) throw new RangeError(`--${name}: give a whole number of at most 15 digits`);
    return Number(given);
  };
  const { topology = "node", scenario } = values;
  if (scenario !== undefined && (values.s3 || !Object.hasOwn(SCENARIOS, scenario)))
    throw new RangeError(`--scenario: give one of ${Object.keys(SCENARIOS).join(", ")}, without --s3`);
  if (!Object.hasOwn(TOPOLOGIES, topology)) throw new RangeError(`--topology: give one of ${Object.keys(TOPOLOGIES).join(", ")}`);
  const count = whole("count", values.seconds === undefined ? 1 : Number.POSITIVE_INFINITY);
  return { ...values, topology, count, seed: whole("seed", null), seconds: whole("seconds", Number.POSITIVE_INFINITY) };
}

/** The faults so far, and everything just before the finding. */
function excerpt({ lines }: History, { line }: Finding): string {
  const from = Math.max(0, line - CONTEXT_LINES);
  return [...lines.slice(0, from).filter((text) => text.includes(" FAULT ")), "...", ...lines.slice(from, line + 1)].join("\n");
}

async function runSeeds(options: ReturnType<typeof parse>, directory: string): Promise<number> {
  const plan: Plan = {
    site: await createSite(directory, options.scenario === "homes" ? OTHER_TENANTS : 0),
    createTopology: (world) => new TOPOLOGIES[options.topology](world, options.s3),
    main: options.s3 ? (world, own) => new StoreRun(world, own).main() : (SCENARIOS[options.scenario ?? ""] ?? null),
    workloads: options.workloads?.split(",") ?? null,
    faults: options.faults?.split(",") ?? null,
  };
  const choices = (["topology", "scenario", "workloads", "faults"] as const).flatMap((name) =>
    options[name] === undefined ? [] : `--${name} ${options[name]}`,
  );
  if (options.s3) choices.push("--s3");
  const deadlineNs = Bun.nanoseconds() + options.seconds * 1e9;
  let [runs, failures] = [0, 0];
  while (runs < options.count && Bun.nanoseconds() < deadlineNs && (failures === 0 || options["keep-going"])) {
    const seed = options.seed + runs++;
    const history = await runSeed(seed, plan, join(directory, "run"));
    if (options.history) console.log(history.lines.join("\n"));
    if (options.digests) console.log(`seed ${seed}: ${scheduler.events} events, history ${history.digest}`);
    if (history.findings.length === 0) continue;
    failures++;
    const isBrief = options["keep-going"] || options.history;
    if (!isBrief) console.log(excerpt(history, history.findings[0]));
    for (const { rule, detail } of history.findings) console.log(`seed ${seed}: ${rule}: ${detail}`);
    if (!isBrief) console.log(`replay: node_modules/.bin/bun test/simulator/main.ts ${choices.join(" ")} --seed ${seed} --history`);
  }
  console.log(`${runs} seeds from ${options.seed}, ${failures} with findings`);
  if (options.s3) console.log(`${StoreRun.deletedChunks} chunks deleted`);
  return failures === 0 ? 0 : 1;
}

/** @returns the exit status: 0 without findings, 1 with findings, 2 for a usage error */
export async function command(argv: string[]): Promise<number> {
  let options: ReturnType<typeof parse>;
  try {
    options = parse(argv);
  } catch (error) {
    console.error(`${(error as Error).message}\n${USAGE}`);
    return 2;
  }
  const directory = mkdtempSync(join(existsSync(MEMORY_DIRECTORY) ? MEMORY_DIRECTORY : tmpdir(), "kiseki-simulator-"));
  process.on("exit", () => rmSync(directory, { recursive: true, force: true }));
  for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => process.exit(1));
  process.on("unhandledRejection", (error) => scheduler.onUncaught(error));
  process.on("uncaughtException", (error) => scheduler.onUncaught(error));
  return await runSeeds(options, directory);
}
