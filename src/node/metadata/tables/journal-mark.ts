import { randomInt } from "node:crypto";
import { NodeError } from "#common/protocol/errors.ts";
import { MARK_BYTES } from "../journal/journal-entry.ts";
import type { Statements } from "./database.ts";

/** Random bytes in a mark: few enough to fit a number. */
const RANDOM_BYTES = 6;

export function newMark(random = randomInt(1, 2 ** 48 - 1)): Uint8Array {
  const mark = Buffer.from("kj\0\0\0\0\0\0", "latin1");
  mark.writeUIntBE(random, MARK_BYTES - RANDOM_BYTES, RANDOM_BYTES);
  return mark;
}

/** The mark's name in the database's meta table. */
export const MARK_NAME = "journalMark";
export function markNumber(mark: Uint8Array): number {
  return Buffer.from(mark).readUIntBE(MARK_BYTES - RANDOM_BYTES, RANDOM_BYTES);
}

/**
 * The namespace's id and the prefix of its journal entries, created with the shard and stored in its database. A shared log supplies `given`.
 * @throws NodeError "damaged" if the database belongs to another shard
 */
export function journalMark(sql: Pick<Statements, "getMeta" | "setMeta">, given?: Uint8Array): Uint8Array {
  const stored = sql.getMeta.get(MARK_NAME)?.value ?? 0;
  // A replica creates a database before the first delta, and may have been down while its namespace was deleted and created again.
  const isUnused = given !== undefined && (sql.getMeta.get("lastSeq")?.value ?? 0) === 0;
  const mark = stored === 0 || isUnused ? (given ?? newMark()) : newMark(stored);
  if (given !== undefined && Buffer.compare(mark, given) !== 0) throw new NodeError("damaged", "the database belongs to another namespace");
  if (stored !== markNumber(mark)) sql.setMeta.run(MARK_NAME, markNumber(mark));
  return mark;
}
