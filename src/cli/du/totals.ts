/** What `kiseki du` counts. The field names are those of its JSON. */
import type { MeasuredEntry } from "../shared/places/physical-sizes.ts";

/** The unit of st_blocks, regardless of st_blksize (stat(2)). */
const BLOCK_BYTES = 512;

export interface Totals {
  /** Apparent size. */
  bytes: number;
  /** The size without holes. */
  storedBytes: number;
  /** Whole chunks, and the records that map them. Measured and shown only with --physical. */
  physicalBytes: number;
  files: number;
  folders: number;
}

export const NOTHING: Readonly<Totals> = { bytes: 0, storedBytes: 0, physicalBytes: 0, files: 0, folders: 0 };

/** The totals of the entry itself, without those below it. */
export function totalsOf({ stat, physicalBytes = 0 }: MeasuredEntry): Totals {
  if (stat.isDirectory()) return { ...NOTHING, folders: 1 };
  return { bytes: stat.size, storedBytes: stat.blocks * BLOCK_BYTES, physicalBytes, files: 1, folders: 0 };
}

export function addTo(sum: Totals, part: Readonly<Totals>): void {
  sum.bytes += part.bytes;
  sum.storedBytes += part.storedBytes;
  sum.physicalBytes += part.physicalBytes;
  sum.files += part.files;
  sum.folders += part.folders;
}
