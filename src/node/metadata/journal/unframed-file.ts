/**
 * Reads a journal file of a release before 0.5.0, which has entries without frames. Clients know their mark, so whatever a search finds may
 * be part of an old value. Only the chain that starts at the file's first byte is therefore replayed.
 */

import { discard } from "#common/discard.ts";
import { consecutiveEntries, type EntryNumbers, type FoundEntry, numbersAt } from "./journal-entry.ts";

function isPossible({ seq, previousSeq, syncedSeq }: EntryNumbers, maxSeq: number): boolean {
  return Number.isSafeInteger(seq) && syncedSeq <= previousSeq && previousSeq < seq && seq <= maxSeq;
}

function isWellFormed(entry: FoundEntry): boolean {
  try {
    entry.read();
    return true;
  } catch (error) {
    discard(error, RangeError);
    return false;
  }
}

/**
 * @param reservedSeq the file's writer has used no higher sequence number
 * @returns the chain, and how far the entries behind it say that the journal was synced
 */
export function readUnframed(file: Buffer, mark: Uint8Array, reservedSeq: number): { entries: FoundEntry[]; syncedSeq: number } {
  const entries: FoundEntry[] = [];
  for (const entry of consecutiveEntries(file, mark)) {
    const last = entries.at(-1)?.seq;
    // A database that has lost a commit may lack the reservation.
    if (last !== undefined && !(entry.previousSeq === last && isPossible(entry, Math.max(reservedSeq, last + 1)) && isWellFormed(entry)))
      break;
    entries.push(entry);
  }
  let syncedSeq = 0;
  // Corruption also ends the chain, and must not pass for the journal's end. Checksums of overlapping candidates would take quadratic time.
  for (let at = file.indexOf(mark, entries.at(-1)?.end); at >= 0; at = file.indexOf(mark, at + 1)) {
    const numbers = numbersAt(file, at);
    if (numbers !== null && isPossible(numbers, reservedSeq)) syncedSeq = Math.max(syncedSeq, numbers.syncedSeq);
  }
  return { entries, syncedSeq };
}
