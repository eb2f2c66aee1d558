/** The file that the rows of cold streams read. */
import { join } from "node:path";
import { MIB } from "#common/protocol/limits.ts";
import type { Contender, Round } from "../harness/scenario.ts";
import { type LargeFile, onFile } from "../harness/workload.ts";

/** Twice the size of L1. With a smaller file, a new mount spends much of its time on the first touch of L1's memory. */
const LARGE_MIB = 512;
export const LARGE_BYTES = LARGE_MIB * MIB;

function largeFileOf({ filesystem, scaled }: Contender): LargeFile {
  return { path: join(filesystem.path, "large"), asUser: filesystem.asUser, seed: 0, bytes: scaled(LARGE_MIB) * MIB };
}

export function createLargeFile(round: Round): Promise<void> {
  return round.together((contender) => onFile("write", largeFileOf(contender)));
}

export async function readLargeFile(contender: Contender, row: string, operation: "stream" | "direct" | "mmap"): Promise<void> {
  const file = largeFileOf(contender);
  contender.record(row, file.bytes / MIB / (await onFile(operation, file)));
}
