/** What a job loses because its user mounts, and how much of that Slurm's Prolog recovers. */
import { coldMounts, emptyPageCache } from "../harness/machine.ts";
import { type Round, rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { onDataset } from "../harness/workload.ts";
import { KISEKI_JOB, kisekiSubject } from "../subjects/kiseki.ts";
import { createSample, datasetOf, FEW_TEXTS, PICTURES, READERS, type Sample, TEXTS, wholeEpoch } from "./epochs.ts";
import { coldReads } from "./large-file.ts";

/** Each of the three subjects gets every place twice. */
const ROUNDS = 6;
const READS = { "mounter-mmap": "mmap", "mounter-stream": "stream" } as const;
/** In a directory of its own, because the other scenario has one for files of this size. */
const STAGED: Sample = { ...TEXTS, name: "staged" };

function listedEpoch(round: Round, sample: Sample, row: string): Promise<void> {
  return round.inTurn(async (contender) => {
    const dataset = datasetOf(contender, sample);
    const seconds = (await onDataset("list", dataset)) + (await onDataset("epoch", dataset, READERS));
    contender.record(row, dataset.files / seconds);
  });
}

const epochs: Scenario = {
  rows: rowsOf("files/s", "mounter-epoch-4k", "mounter-epoch-110k", "mounter-listed-epoch-4k"),
  rounds: ROUNDS,
  async prepare(round) {
    for (const sample of [FEW_TEXTS, PICTURES]) await createSample(round, sample);
  },
  async round(round) {
    for (const sample of [FEW_TEXTS, PICTURES]) {
      await coldMounts(round, { snapshot: true });
      await wholeEpoch(round, sample, `mounter-epoch-${sample.name}`);
    }
    await coldMounts(round, { snapshot: true });
    await listedEpoch(round, FEW_TEXTS, "mounter-listed-epoch-4k");
  },
};

async function stageOnNewMounts(round: Round): Promise<void> {
  await coldMounts(round, { snapshot: true, cacheOnDisk: true });
  await round.together(async ({ filesystem }) => filesystem.stage?.(STAGED.name));
  await emptyPageCache();
}

const stagedEpochs: Scenario = {
  rows: rowsOf("files/s", "mounter-staged-4k", "mounter-listed-staged-4k"),
  rounds: ROUNDS,
  prepare: (round) => createSample(round, STAGED),
  async round(round) {
    await stageOnNewMounts(round);
    await wholeEpoch(round, STAGED, "mounter-staged-4k");
    await stageOnNewMounts(round);
    await listedEpoch(round, STAGED, "mounter-listed-staged-4k");
  },
};

export const MOUNTERS: Table = {
  name: "mounters",
  subjects: [
    kisekiSubject("root", { hasGrant: true }),
    { ...KISEKI_JOB, name: "user" },
    kisekiSubject("Prolog", { hasGrant: true, asUser: true, hasPrologReadAhead: true }),
  ],
  hasOnlyRatios: true,
  scenarios: [epochs, stagedEpochs, coldReads(ROUNDS, READS)],
};
