/** The cost of an encrypted pool, and the gain of passthrough, compared with a plaintext pool that the mount process reads. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { emptyPageCache } from "../harness/machine.ts";
import { type Round, rowsOf, type Scenario, type Subject, type Table } from "../harness/scenario.ts";
import { type Dataset, type LargeFile, onDataset, onFile } from "../harness/workload.ts";
import { mainThreadMicroseconds } from "../scaling/cpu-time.ts";
import { kisekiSubject } from "../subjects/kiseki.ts";

const SAMPLES = { "4k": { fileBytes: 4_096, files: 16_000 }, "110k": { fileBytes: 110_000, files: 3_000 } };
type Sample = keyof typeof SAMPLES;
const FILES_PER_DIRECTORY = 500;
/** As in the tables of training jobs and of a mount's CPU time. */
const READERS = 8;
const CPU_READERS = 16;
/** Twice the default L1. */
const STREAM_MIB = 512;

function bothForms(...options: string[]): Subject[] {
  return [
    kisekiSubject("plaintext", { mount: ["cache_encryption=off", "nopassthrough", ...options] }),
    kisekiSubject("encrypted", { mount: options }),
  ];
}

function datasetOf({ filesystem, scaled }: Round, sample: Sample): Dataset {
  const { fileBytes, files } = SAMPLES[sample];
  return { path: join(filesystem.path, sample), seed: 0, fileBytes, files: scaled(files), filesPerDirectory: FILES_PER_DIRECTORY };
}

/** `measure` gets a dataset that was just staged on a new mount of a snapshot. */
function onStaged(sample: Sample, measure: (round: Round, dataset: Dataset) => Promise<void>): Pick<Scenario, "prepare" | "round"> {
  return {
    prepare: async (round) => void (await onDataset("create", datasetOf(round, sample), READERS)),
    async round(round) {
      const dataset = datasetOf(round, sample);
      await round.filesystem.remount({ snapshot: true, cacheOnDisk: true });
      await round.filesystem.stage?.(sample);
      await emptyPageCache(dataset.files * dataset.fileBytes);
      await measure(round, dataset);
    },
  };
}

function epoch(sample: Sample): Scenario {
  const row = `pool-epoch-${sample}`;
  return {
    rows: rowsOf("files/s", row),
    subjects: bothForms(),
    ...onStaged(sample, async ({ record }, dataset) => record(row, dataset.files / (await onDataset("epoch", dataset, READERS)))),
  };
}

const mainThread: Scenario = {
  rows: rowsOf("us/file", "pool-main-thread-110k"),
  subjects: bothForms("transfer_workers=4"),
  ...onStaged("110k", async ({ filesystem, record }, dataset) => {
    const pid = await filesystem.pid?.();
    if (pid === undefined) throw new Error("only kiseki's CPU time can be measured");
    const before = mainThreadMicroseconds(pid);
    await onDataset("epoch", dataset, CPU_READERS);
    record("pool-main-thread-110k", (mainThreadMicroseconds(pid) - before) / dataset.files);
  }),
};

function fileOf({ filesystem, scaled }: Round): LargeFile {
  return { path: join(filesystem.path, "stream"), seed: 0, bytes: scaled(STREAM_MIB) * MIB };
}

const stream: Scenario = {
  rows: rowsOf("MiB/s", "pool-stream", "pool-staging"),
  prepare: async (round) => void (await onFile("write", fileOf(round))),
  async round(round) {
    const { filesystem, record } = round;
    const file = fileOf(round);
    const mib = file.bytes / MIB;
    await filesystem.remount({ cacheOnDisk: true });
    const startMs = performance.now();
    await filesystem.stage?.("stream");
    record("pool-staging", (1_000 * mib) / (performance.now() - startMs));
    await emptyPageCache(file.bytes);
    record("pool-stream", mib / (await onFile("stream", file)));
  },
};

export const CACHE_ENCRYPTION: Table = {
  name: "cache-encryption",
  subjects: [...bothForms(), kisekiSubject("passthrough", { mount: ["cache_encryption=off"] })],
  scenarios: [epoch("4k"), epoch("110k"), mainThread, stream],
};
