/** What a job loses because its user mounts, and how much of that Slurm's Prolog recovers. */
import { coldMounts } from "../harness/machine.ts";
import { rowsOf, type Scenario, type Table } from "../harness/scenario.ts";
import { onDataset } from "../harness/workload.ts";
import { KISEKI_JOB, kisekiSubject } from "../subjects/kiseki.ts";
import { createSample, datasetOf, FEW_TEXTS, PICTURES, READERS, wholeEpoch } from "./epochs.ts";
import { coldReads } from "./large-file.ts";

/** Each of the three subjects gets every place twice. */
const ROUNDS = 6;
const READS = { "mounter-mmap": "mmap", "mounter-stream": "stream" } as const;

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
    await round.inTurn(async (contender) => {
      const dataset = datasetOf(contender, FEW_TEXTS);
      const seconds = (await onDataset("list", dataset)) + (await onDataset("epoch", dataset, READERS));
      contender.record("mounter-listed-epoch-4k", dataset.files / seconds);
    });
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
  scenarios: [epochs, coldReads(ROUNDS, READS)],
};
