/** What a kept pool saves a later job, and what it costs. Every job has a grant, and stages a dataset of a snapshot. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { KIB, MIB } from "#common/protocol/limits.ts";
import { until } from "#test/support/deadline.ts";
import { dropKernelCache } from "#test/support/mount/kernel-cache.ts";
import { supervisorProcesses } from "#test/support/mount/mount-processes.ts";
import { bytesByReaders, readersOf } from "#test/support/mount/readers.ts";
import { settle } from "../harness/machine.ts";
import { type Contender, type Job, type Jobs, type Round, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { type Dataset, epochPart, onDataset, uncache } from "../harness/workload.ts";
import { livingThreadsMicroseconds, withChildrenMicroseconds } from "../scaling/cpu-time.ts";
import { kisekiOnS3, kisekiSubject, STORE_LATENCY_MS } from "../subjects/kiseki.ts";
import { datasetOf, PICTURES, READERS, type Sample, TEXTS } from "./epochs.ts";

const PRIVATE = { hasGrant: true };
const KEPT = { hasGrant: true, keepsPools: true };
/** A usual batch of an image classifier on one machine. It divides the number of pictures. */
const BATCH_FILES = 250;
/** With fewer, the main thread serves tiny files itself. */
const READER_THREADS = 4;
/** The main thread serves the first reads of each epoch, until it has woken the reader threads. */
const READERS_SHARE_MIN = 0.8;
/** --size leaves each process of the data loader this many files, so that their reads overlap and reach the reader threads. */
const FILES_PER_READER_MIN = 8;

function jobsOf({ filesystem }: Contender): Jobs {
  if (filesystem.jobs === undefined) throw new Error(`${filesystem.path}: only kiseki can run jobs`);
  return filesystem.jobs;
}

function datasetIn(job: Job, contender: Contender, sample: Sample): Dataset {
  return { ...sizedDataset(contender, sample), path: join(job.path, sample.name) };
}

function sizedDataset(contender: Contender, sample: Sample): Dataset {
  const dataset = datasetOf(contender, sample);
  return { ...dataset, files: Math.max(dataset.files, READERS * FILES_PER_READER_MIN) };
}

async function createSnapshot(contender: Contender, sample: Sample): Promise<void> {
  await onDataset("create", sizedDataset(contender, sample), READERS);
  await contender.filesystem.remount({ snapshot: true });
}

/** Runs a first job, which leaves its kept pool on the disk, and none of it in the page cache. */
async function runFirstJob(contender: Contender, sample: Sample): Promise<void> {
  const job = await jobsOf(contender).start(sample.name);
  await job.end();
  await uncache(job.cachePath);
}

function readBatch(dataset: Dataset): Promise<number> {
  return epochPart(dataset, READERS, 0, Math.ceil(dataset.files / BATCH_FILES));
}

function untilFirstBatch(round: Round, row: string): Promise<void> {
  return round.inTurn(async (contender) => {
    const { path, store } = contender.filesystem;
    if (store === undefined) throw new Error(`${path}: this filesystem has no object store`);
    store.reset();
    const startMs = performance.now();
    const job = await jobsOf(contender).start(PICTURES.name);
    const dataset = datasetIn(job, contender, PICTURES);
    await readBatch(dataset);
    contender.record(`${row}-batch`, (performance.now() - startMs) / 1_000);
    await job.end();
    contender.record(`${row}-fetched`, store.bytes("get") / (dataset.files * dataset.fileBytes));
    await uncache(job.cachePath);
  }, PICTURES.files * PICTURES.fileBytes);
}

const firstBatch: Scenario = {
  rows: ["first-job", "later-job"].flatMap((job) => [...rowsOf("s", `${job}-batch`), ...rowsOf("bytes/byte", `${job}-fetched`)]),
  rounds: 4,
  prepare: (round) => round.together((contender) => createSnapshot(contender, PICTURES)),
  async round(round) {
    await round.together((contender) => jobsOf(contender).deleteKeptPools());
    await untilFirstBatch(round, "first-job");
    await untilFirstBatch(round, "later-job");
  },
};

/** Each contender's job runs through all rounds, and reads one epoch in each. */
function readersEpoch(sample: Sample): Scenario {
  const row = `readers-epoch-${sample.name}-cpu`;
  const mount = [`reader_threads=${READER_THREADS}`];
  const running = new Map<Jobs, Job>();
  return {
    rows: rowsOf("us/file", row),
    subjects: [kisekiSubject("private", { ...PRIVATE, mount }), kisekiSubject("kept", { ...KEPT, mount })],
    rounds: 24,
    prepare: (round) =>
      round.together(async (contender) => {
        await createSnapshot(contender, sample);
        await runFirstJob(contender, sample);
        const job = await jobsOf(contender).start(sample.name);
        running.set(jobsOf(contender), job);
        await until(() => readersOf(job).size === READER_THREADS, "the reader threads to start");
      }),
    async round(round) {
      const jobOf = (contender: Contender): Job => running.get(jobsOf(contender)) as Job;
      await round.together(async (contender) => {
        await dropKernelCache(jobOf(contender));
        await uncache(jobOf(contender).cachePath);
      });
      await round.inTurn(async (contender) => {
        const job = jobOf(contender);
        const dataset = datasetIn(job, contender, sample);
        const [bytesBefore, microsecondsBefore] = [bytesByReaders(job), livingThreadsMicroseconds(job.pid)];
        await onDataset("epoch", dataset, READERS);
        contender.record(row, (livingThreadsMicroseconds(job.pid) - microsecondsBefore) / dataset.files);
        const share = (bytesByReaders(job) - bytesBefore) / (dataset.files * dataset.fileBytes);
        if (share < READERS_SHARE_MIN)
          throw new Error(`${row}, ${contender.subject}: reader threads served only ${Math.round(100 * share)} % of the epoch`);
      }, sample.files * sample.fileBytes);
    },
  };
}

export const KEPT_POOLS: Table = {
  name: "kept-pools",
  subjects: [kisekiOnS3("private", STORE_LATENCY_MS, PRIVATE), kisekiOnS3("kept", STORE_LATENCY_MS, KEPT)],
  hasVariantFigures: true,
  scenarios: [
    firstBatch,
    readersEpoch({ ...TEXTS, files: 5_000 }),
    readersEpoch({ ...PICTURES, files: 1_500 }),
    // A private pool has an image for each of these files, and a kept pool packs them.
    readersEpoch({ name: "1m", files: 200, fileBytes: MIB }),
  ],
};

/** The number of files in each subject's dataset. */
const START_FILES: Readonly<Record<string, number>> = { "20,000 files": 20_000, "200,000 files": 200_000 };

function startSampleOf({ subject }: Contender): Sample {
  return { name: "1k", files: START_FILES[subject] as number, fileBytes: KIB };
}

/** The bytes of the read calls of a process, and of the children that it has waited for. See proc_pid_io(5). */
function bytesReadBy(pid: number): number {
  return Number(/^rchar: (\d+)/m.exec(readFileSync(`/proc/${pid}/io`, "utf8"))?.[1]);
}

const laterStart: Scenario = {
  rows: [...rowsOf("ms", "later-start-cpu"), ...rowsOf("KiB", "later-start-read")],
  rounds: 8,
  prepare: (round) =>
    round.together(async (contender) => {
      await createSnapshot(contender, startSampleOf(contender));
      await runFirstJob(contender, startSampleOf(contender));
    }),
  round: (round) =>
    round.inTurn(async (contender) => {
      const sample = startSampleOf(contender);
      const job = await jobsOf(contender).start(sample.name);
      // Work that the start has left to the background counts too.
      await settle();
      const pids = [job.runPid, ...supervisorProcesses(job.path), job.pid];
      const sumOf = (measure: (pid: number) => number): number => pids.reduce((sum, pid) => sum + measure(pid), 0);
      contender.record("later-start-cpu", sumOf(withChildrenMicroseconds) / 1_000);
      contender.record("later-start-read", sumOf(bytesReadBy) / KIB);
      await readBatch(datasetIn(job, contender, sample));
      await job.end();
      await uncache(job.cachePath);
    }),
};

export const KEPT_START: Table = {
  name: "kept-start",
  subjects: Object.keys(START_FILES).map((name) => kisekiSubject(name, KEPT)),
  hasVariantFigures: true,
  scenarios: [laterStart],
};
