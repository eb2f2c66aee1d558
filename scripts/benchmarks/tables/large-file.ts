/** The file that the rows of cold streams read. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import { coldMounts } from "../harness/machine.ts";
import { type Contender, type Round, rowsOf, type Scenario } from "../harness/scenario.ts";
import { type LargeFile, onFile } from "../harness/workload.ts";

/** Twice the size of L1. With a smaller file, a new mount spends much of its time on the first touch of L1's memory. */
const LARGE_MIB = 512;
export const LARGE_BYTES = LARGE_MIB * MIB;

type Read = "stream" | "direct" | "mmap";

function largeFileOf({ filesystem, scaled }: Contender): LargeFile {
  return { path: join(filesystem.path, "large"), asUser: filesystem.asUser, seed: 0, bytes: scaled(LARGE_MIB) * MIB };
}

export function createLargeFile(round: Round): Promise<void> {
  return round.together((contender) => onFile("write", largeFileOf(contender)));
}

export async function readLargeFile(contender: Contender, row: string, operation: Read): Promise<void> {
  const file = largeFileOf(contender);
  contender.record(row, file.bytes / MIB / (await onFile(operation, file)));
}

/** Each row reads the file on cold mounts. */
export function coldReads(rounds: number, reads: Readonly<Record<string, Read>>): Scenario {
  return {
    rows: rowsOf("MiB/s", ...Object.keys(reads)),
    rounds,
    prepare: createLargeFile,
    async round(round) {
      for (const [row, operation] of Object.entries(reads)) {
        await coldMounts(round);
        await round.inTurn((contender) => readLargeFile(contender, row, operation), LARGE_BYTES);
      }
    },
  };
}
