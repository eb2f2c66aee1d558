/** The content of pool.lock: a description of its holder, for commands and for cleanup after a crash. */
import { readFileSync, readSync, writeSync } from "node:fs";
import { join } from "node:path";
import { z } from "zod";
import { orDefault } from "#common/or-default.ts";

/** The file whose flock keeps the pool alive. Its content is only informational. */
export const LOCK_FILE = "pool.lock";
/** The record is rewritten in place, since the inode is the lock. One write of fixed length keeps readers from seeing a mix. */
const RECORD_BYTES = 8_192;

const poolRecordSchema = z.object({
  pid: z.int().positive(),
  uid: z.int().nonnegative(),
  tenant: z.string(),
  cluster: z.string(),
  mode: z.enum(["pinned", "organic", "bypass"]),
  /** The kind of holder. Only a staging daemon hands its pool to an adopter. */
  kind: z.enum(["mount", "stage"]),
  mountpoint: z.string().nullable(),
  /** The progress of a wipe, or null if none has started. A pool whose wipe has started can no longer be adopted. */
  wipe: z.object({ bytesDone: z.number(), bytesTotal: z.number() }).nullable(),
});
export type PoolRecord = z.infer<typeof poolRecordSchema>;

/** Returns null if the record is missing or invalid. @param file the path of pool.lock, or a descriptor of it */
export function readPoolRecord(file: string | number): PoolRecord | null {
  return orDefault(null, () =>
    poolRecordSchema.parse(JSON.parse(typeof file === "number" ? readAtStart(file) : readFileSync(file, "utf8"))),
  );
}

export function writePoolRecord(fd: number, record: PoolRecord): void {
  const bytes = Buffer.alloc(RECORD_BYTES, " ");
  if (bytes.write(JSON.stringify(record)) === RECORD_BYTES)
    throw new RangeError(`the mountpoint is too long (${record.mountpoint?.length} characters)`);
  writeSync(fd, bytes, 0, RECORD_BYTES, 0);
}

export function lockPath(poolPath: string): string {
  return join(poolPath, LOCK_FILE);
}

function readAtStart(fd: number): string {
  const bytes = Buffer.alloc(RECORD_BYTES);
  return bytes.toString("utf8", 0, readSync(fd, bytes, 0, RECORD_BYTES, 0));
}
