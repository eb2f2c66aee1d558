/**
 * Stores the key of a journal's frames (../journal/journal-frame.ts), together with the reservation of sequence numbers for which it
 * holds. Every release reserves new numbers before its first append. So another reservation means that an earlier release has written
 * the journal since, without frames.
 */
import { randomInt } from "node:crypto";
import type { JournalFraming } from "../journal/journal.ts";
import { KEY_BYTES } from "../journal/journal-frame.ts";
import type { Statements } from "./database.ts";
import { reservedSeqOf } from "./sequence-numbers.ts";

const KEY_NAME = "journalKey";
const RESERVATION_NAME = "seqFramed";

export function journalFraming(sql: Pick<Statements, "getMeta">): JournalFraming {
  const reservedSeq = reservedSeqOf(sql);
  return {
    key: sql.getMeta.get(KEY_NAME)?.value ?? randomInt(1, 2 ** (8 * KEY_BYTES) - 1),
    unframedUpTo: sql.getMeta.get(RESERVATION_NAME)?.value === reservedSeq ? null : reservedSeq,
  };
}

/** Call in the transaction that reserves sequence numbers. */
export function storeJournalKey(sql: Pick<Statements, "getMeta" | "setMeta">, key: number): void {
  sql.setMeta.run(KEY_NAME, key);
  sql.setMeta.run(RESERVATION_NAME, reservedSeqOf(sql));
}
