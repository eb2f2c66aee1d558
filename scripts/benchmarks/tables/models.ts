/** A language model's jobs on a distant object store, where round trips set the speed. model_jobs.py has the jobs. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { runOk, tempDirectory } from "#test/support/harness.ts";
import { releaseBinary } from "#test/support/releases.ts";
import { settle } from "../harness/machine.ts";
import { type Access, type Round, type Row, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { modelPython } from "../harness/tools.ts";
import { STEP_TIMEOUT_MS, shell } from "../harness/workload.ts";
import { kisekiOnS3, STORE_LATENCY_MS } from "../subjects/kiseki.ts";
import { rcloneOnS3 } from "../subjects/rclone.ts";

/** One for each GPU of a machine. */
const RANKS = 8;
const RELEASE = { name: "0.6.0", commit: "0790f0e" } as const;

interface Job {
  readonly name: string;
  readonly ranks: number;
  readonly access: Access;
  /** It needs only parts of its files, so a second row has the store's bytes for each byte used. */
  readonly isSparse?: boolean;
}

interface Outcome {
  readonly seconds: number;
  readonly bytes: number;
  readonly checksum: number;
}

const READS: readonly Job[] = [
  { name: "dense-slices", ranks: RANKS, access: "whole" },
  { name: "expert-slices", ranks: RANKS, access: "whole" },
  { name: "ranks-one-file", ranks: RANKS, access: "whole" },
  { name: "model-order", ranks: 1, access: "whole" },
  { name: "64-streams", ranks: RANKS, access: "sequential" },
  { name: "files-1.5m", ranks: 1, access: "sequential" },
  { name: "samples-pread", ranks: RANKS, access: "random", isSparse: true },
  { name: "samples-mmap", ranks: RANKS, access: "random", isSparse: true },
  { name: "parquet-columns", ranks: 1, access: "ranges", isSparse: true },
  { name: "arrow-open", ranks: 1, access: "whole", isSparse: true },
];
const WRITES: readonly Job[] = [
  { name: "save-ranks", ranks: RANKS, access: "sequential" },
  { name: "save-direct", ranks: 1, access: "sequential" },
];

function rowsOfJob({ name, isSparse = false }: Job): Row[] {
  return [...rowsOf("MiB/s", name), ...(isSparse ? rowsOf("bytes/byte", `${name}-fetched`) : [])];
}

async function python(script: string, directory: string, { scaled }: Round, ...words: string[]): Promise<string> {
  const args = [join(import.meta.dir, script), directory, `${scaled(100)}`, ...words];
  return await runOk(await modelPython(), args, { timeoutMs: STEP_TIMEOUT_MS });
}

async function runJob({ name, ranks }: Job, directory: string, round: Round): Promise<Outcome> {
  return JSON.parse(await python("model_jobs.py", directory, round, name, `${ranks}`));
}

async function measure(job: Job, round: Round): Promise<Outcome> {
  const { path, store, remount } = round.filesystem;
  if (store === undefined) throw new Error(`${path}: this filesystem has no object store`);
  await remount({ access: job.access, coldServer: true });
  await settle();
  store.reset();
  const outcome = await runJob(job, path, round);
  round.record(job.name, outcome.bytes / MIB / outcome.seconds);
  if (job.isSparse !== true) return outcome;
  // Read-ahead may still be running.
  await settle();
  round.record(`${job.name}-fetched`, store.bytes() / outcome.bytes);
  return outcome;
}

/** The files on the local disk, and each job's checksum of them. */
const original = { path: "", checksums: new Map<Job, number>() };

const reads: Scenario = {
  rows: READS.flatMap(rowsOfJob),
  async prepare(round) {
    if (!existsSync(original.path)) {
      original.path = tempDirectory("models-");
      await python("model_data.py", original.path, round);
      for (const job of READS) original.checksums.set(job, (await runJob(job, original.path, round)).checksum);
    }
    await shell('cp -r "$1"/* "$2"', original.path, round.filesystem.path);
  },
  async round(round) {
    for (const job of READS)
      if ((await measure(job, round)).checksum !== original.checksums.get(job))
        throw new Error(`${job.name}: read wrong bytes from ${round.filesystem.path}`);
  },
};

const writes: Scenario = {
  rows: WRITES.flatMap(rowsOfJob),
  async round(round) {
    for (const job of WRITES) {
      const { bytes } = await measure(job, round);
      if ((round.filesystem.store?.bytes() ?? 0) < bytes) throw new Error(`${job.name}: ended before the store had its data`);
    }
  },
};

const KISEKI = kisekiOnS3("kiseki", STORE_LATENCY_MS, { hasChunkCache: true });

export const MODELS: Table = {
  name: "models",
  subjects: [
    { name: RELEASE.name, isKiseki: false, start: async () => await KISEKI.start(await releaseBinary(RELEASE.commit, "aot")) },
    KISEKI,
    rcloneOnS3(STORE_LATENCY_MS),
  ],
  scenarios: [reads, writes],
};
