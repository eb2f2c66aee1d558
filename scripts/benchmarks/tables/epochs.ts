/** The steps of a data loader, which several tables share. */
import { join } from "node:path";
import { emptyPageCache } from "../harness/machine.ts";
import type { Contender, Round } from "../harness/scenario.ts";
import { type Dataset, epochPart, onDataset } from "../harness/workload.ts";

/** The number of a data loader's worker processes. */
export const READERS = 8;
const FILES_PER_DIRECTORY = 500;

/** A dataset, of the same size on every subject. */
export interface Sample {
  readonly name: string;
  readonly files: number;
  readonly fileBytes: number;
}

/** Text samples. */
export const TEXTS: Sample = { name: "4k", files: 20_000, fileBytes: 4_096 };
/** A mount prefetches small files, and would do so between two turns. So a turn is a whole epoch of this smaller dataset. */
export const FEW_TEXTS: Sample = { ...TEXTS, files: 1_500 };
/** Pictures of ImageNet's mean size. Together they exceed L1. */
export const PICTURES: Sample = { name: "110k", files: 3_000, fileBytes: 110_000 };
/** The number of turns into which a long epoch is divided. */
const PARTS = 10;

export function datasetOf({ filesystem, scaled }: Contender, { name, files, fileBytes }: Sample): Dataset {
  const { path, asUser } = filesystem;
  return { path: join(path, name), asUser, seed: 0, files: scaled(files), fileBytes, filesPerDirectory: FILES_PER_DIRECTORY };
}

export function createSample(round: Round, sample: Sample): Promise<void> {
  return round.together((contender) => onDataset("create", datasetOf(contender, sample), READERS));
}

export function wholeEpoch(round: Round, sample: Sample, row: string): Promise<void> {
  return round.inTurn(async (contender) => {
    const dataset = datasetOf(contender, sample);
    contender.record(row, dataset.files / (await onDataset("epoch", dataset, READERS)));
  });
}

/** Reads one epoch with an empty page cache, a part in each turn. `measure` calls `read`, which returns that part's files and seconds. */
export async function inParts(
  round: Round,
  sample: Sample,
  measure: (contender: Contender, read: () => Promise<{ files: number; seconds: number }>) => Promise<void>,
): Promise<void> {
  await emptyPageCache();
  for (let part = 0; part < PARTS; part++)
    await round.inTurn(
      (contender) => {
        const dataset = datasetOf(contender, sample);
        const read = async (): Promise<{ files: number; seconds: number }> => ({
          files: dataset.files / PARTS,
          seconds: await epochPart(dataset, READERS, part, PARTS),
        });
        return measure(contender, read);
      },
      (sample.files * sample.fileBytes) / PARTS,
    );
}
