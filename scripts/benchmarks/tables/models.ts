/** A language model's jobs on a distant object store, where round trips set the speed. model_jobs.py has the jobs. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { tempDirectory } from "#test/support/harness.ts";
import { settle } from "../harness/machine.ts";
import { type Access, type Contender, type Round, type Row, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { modelPython } from "../harness/tools.ts";
import { giveToUser, readable } from "../harness/user.ts";
import { runAs, shellAs } from "../harness/workload.ts";
import { kisekiOnS3, STORE_LATENCY_MS } from "../subjects/kiseki.ts";
import { rcloneOnS3 } from "../subjects/rclone.ts";

/** One for each GPU of a machine. */
const RANKS = 8;
const ROUNDS = 6;
/** The machine can look idle while read-ahead waits for the store, so a count of fetched bytes first waits for ten round trips. */
const READ_AHEAD_MS = 10 * STORE_LATENCY_MS;

interface Job {
  readonly name: string;
  readonly ranks: number;
  readonly access: Access;
  /** It needs only parts of its files, so a second row has the store's bytes for each byte used. */
  readonly isSparse?: boolean;
  /** It counts bytes that it never touches, so a further row has the bytes that the kernel has read for each byte used. */
  readonly isLazy?: boolean;
  /** It repeats another job, with the read-ahead that Slurm's Prolog gives kiseki. */
  readonly hasPrologReadAhead?: boolean;
}

interface Outcome {
  readonly seconds: number;
  readonly bytes: number;
  readonly checksum: number;
  /** The bytes of a lazy job's file that the page cache has afterwards. */
  readonly delivered: number;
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
  { name: "samples-mmap-prolog", ranks: RANKS, access: "random", isSparse: true, hasPrologReadAhead: true },
  { name: "parquet-columns", ranks: 1, access: "ranges", isSparse: true },
  { name: "arrow-open", ranks: 1, access: "whole", isSparse: true, isLazy: true },
];
const WRITES: readonly Job[] = [
  { name: "save-ranks", ranks: RANKS, access: "sequential" },
  { name: "save-direct", ranks: 1, access: "sequential" },
];

function rowsOfJob({ name, isSparse = false, isLazy = false, hasPrologReadAhead = false }: Job): Row[] {
  const counts = [...(isSparse ? [`${name}-fetched`] : []), ...(isLazy ? [`${name}-delivered`] : [])];
  return [{ name, unit: "MiB/s", isRepeat: hasPrologReadAhead }, ...rowsOf("bytes/byte", ...counts)];
}

async function python(script: string, directory: string, { scaled }: Contender, ...words: string[]): Promise<string> {
  const args = [await readable(join(import.meta.dir, script)), directory, `${scaled(100)}`, ...words];
  return await runAs({ asUser: true }, [await modelPython(), ...args]);
}

async function runJob({ name, ranks }: Job, directory: string, contender: Contender): Promise<Outcome> {
  return JSON.parse(await python("model_jobs.py", directory, contender, name, `${ranks}`));
}

/** Runs a job on new mounts and with cold servers. `check` gets each outcome, and the bytes that the store has transferred. */
async function measure(job: Job, round: Round, check: (outcome: Outcome, storeBytes: number) => string | null): Promise<void> {
  await round.inTurn(async (contender) => {
    // The remount is part of the turn, so that every job finds a mount and a node of the same age, whatever its place in the order.
    await contender.filesystem.remount({ access: job.access, hasPrologReadAhead: job.hasPrologReadAhead ?? false, coldServer: true });
    await settle();
    const { path, store } = contender.filesystem;
    if (store === undefined) throw new Error(`${path}: this filesystem has no object store`);
    store.reset();
    const outcome = await runJob(job, path, contender);
    const fault = check(outcome, store.bytes());
    if (fault !== null) throw new Error(`${job.name} on ${path}: ${fault}`);
    contender.record(job.name, outcome.bytes / MIB / outcome.seconds);
    if (job.isLazy === true) contender.record(`${job.name}-delivered`, outcome.delivered / outcome.bytes);
    if (job.isSparse !== true) return;
    // Read-ahead may still be running.
    await Bun.sleep(READ_AHEAD_MS);
    await settle();
    contender.record(`${job.name}-fetched`, store.bytes() / outcome.bytes);
  });
}

/** Each job's checksum of the files on the local disk. */
const checksums = new Map<Job, number>();

const reads: Scenario = {
  rows: READS.flatMap(rowsOfJob),
  rounds: ROUNDS,
  async prepare(round) {
    const original = giveToUser(tempDirectory("models-"));
    checksums.clear();
    await round.inTurn(async (contender) => {
      if (checksums.size === 0) {
        await python("model_data.py", original, contender);
        for (const job of READS) checksums.set(job, (await runJob(job, original, contender)).checksum);
      }
      await shellAs(contender.filesystem, 'cp -r "$1"/* "$2"', original, contender.filesystem.path);
    });
  },
  async round(round) {
    for (const job of READS) await measure(job, round, ({ checksum }) => (checksum === checksums.get(job) ? null : "read wrong bytes"));
  },
};

const writes: Scenario = {
  rows: WRITES.flatMap(rowsOfJob),
  rounds: ROUNDS,
  async round(round) {
    for (const job of WRITES)
      await measure(job, round, ({ bytes }, stored) => (stored < bytes ? "ended before the store had its data" : null));
  },
};

export const MODELS: Table = {
  name: "models",
  subjects: [kisekiOnS3("kiseki", STORE_LATENCY_MS, { hasChunkCache: true, hasGrant: true, asUser: true }), rcloneOnS3(STORE_LATENCY_MS)],
  scenarios: [reads, writes],
};
