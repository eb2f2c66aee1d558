/** The checks of the metadata disk. A disk that blocks the main thread needs none, because the node's lease then expires. */
import { constants, open } from "node:fs/promises";
import { orFallback } from "#common/discard.ts";
import { DataDirectory } from "#node/datadir/data-directory.ts";
import { DiskReserve } from "#node/disk/disk-reserve.ts";

/** These errors show a lack of space or descriptors, and no fault of the disk. */
const SHORTAGES: ReadonlySet<string | undefined> = new Set(["ENOSPC", "EDQUOT", "EMFILE", "ENFILE"]);

/** Writes one byte durably. @throws system errors */
export async function syncProbeFile(directory: string): Promise<void> {
  try {
    await using file = await open(new DataDirectory(directory).probe, constants.O_WRONLY | constants.O_CREAT, 0o600);
    await file.writeFile("\n");
    await file.datasync();
  } catch (error) {
    if (!SHORTAGES.has((error as NodeJS.ErrnoException).code)) throw error;
  }
}

/** "low" also stands for a disk that cannot be read. */
export type FreeSpace = "enough" | "low" | "none";

export function freeSpaceOf(directory: string): FreeSpace {
  const reserve = new DiskReserve(directory);
  return orFallback("low", () => (reserve.problem === null ? "enough" : reserve.isFull ? "none" : "low"));
}
