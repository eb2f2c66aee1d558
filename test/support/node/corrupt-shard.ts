/** Corrupts the metadata of a stopped node. */

import { Database } from "bun:sqlite";
import { join } from "node:path";
import { removeSums } from "#common/sqlite/page-sums.ts";
import { declareFault } from "../warnings/warnings.ts";
import type { TestNode } from "./test-node.ts";

/** A file of this size is stored inline, in a record that is longer than any other. */
export const INLINE_BYTES = 5_000;

export function shardFile({ dataDir }: TestNode, namespace = "default"): string {
  return join(dataDir, "tenants/t/namespaces", namespace, "shard.db");
}

/** Opens a closed database for a change that the sums of its pages do not show, as one from before they existed. */
export function openBehindSums(path: string): Database {
  removeSums(path);
  return new Database(path);
}

/** Flips a bit in the first record with the content of a file of INLINE_BYTES. Only snapshots see the table `history`. */
export function corruptInlineFile(node: TestNode, table: "records" | "history"): void {
  declareFault();
  using db = openBehindSums(shardFile(node));
  const found = db
    .query<{ row: number; value: Uint8Array }, [number]>(`SELECT rowid AS row, value FROM ${table} WHERE length(value) > ?`)
    .get(INLINE_BYTES);
  if (found === null) throw new Error(`no inline file in table ${table}`);
  found.value[INLINE_BYTES / 2] ^= 1;
  db.query(`UPDATE ${table} SET value = ? WHERE rowid = ?`).run(found.value, found.row);
}
