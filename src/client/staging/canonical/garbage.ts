/**
 * Forces garbage collections during a run. Responses and cipher state do not count towards the engine's heap, so it would collect only
 * after a gigabyte of them.
 */
import { KIB, MIB } from "#common/protocol/limits.ts";

/** About 5,000 files of 4 KiB, which take twenty times as long as one collection. */
const GARBAGE_MAX_BYTES = 64 * MIB;
/** The cipher's state and the decoded objects. */
const RECORD_GARBAGE_BYTES = 2 * KIB;

let garbageBytes = 0;

/** A record of this size was decrypted. It leaves both its ciphertext and its plaintext. */
export function countGarbage(recordBytes: number): void {
  garbageBytes += RECORD_GARBAGE_BYTES + 2 * recordBytes;
  if (garbageBytes < GARBAGE_MAX_BYTES) return;
  garbageBytes = 0;
  Bun.gc(true);
}
