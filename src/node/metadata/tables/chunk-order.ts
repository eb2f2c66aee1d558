/**
 * Proves that a search in chunk_refs has not gone astray. The ids have no checksum, and SQLite trusts their order. So one corrupt id hides
 * all intact rows between its true and its false value from a search that meets it, and garbage collection would delete their chunks.
 *
 * A misled search ends next to the corrupt row, so the order of its neighbours reveals it.
 */
import type { Database, Statement } from "bun:sqlite";
import { NodeError } from "#common/protocol/errors.ts";

type Neighbours = Statement<{ id: unknown }, [Uint8Array]>;

export interface OrderStatements {
  below: Neighbours;
  above: Neighbours;
}

export function prepareOrder(db: Database): OrderStatements {
  return {
    below: db.prepare("SELECT id FROM chunk_refs WHERE id < ? ORDER BY id DESC LIMIT 2"),
    above: db.prepare("SELECT id FROM chunk_refs WHERE id > ? ORDER BY id LIMIT 2"),
  };
}

/** A flipped bit can also change an id's type. @throws NodeError "damaged" */
export function requireAscending(rows: readonly { readonly id: unknown }[]): void {
  let previous: Uint8Array | null = null;
  for (const { id } of rows) {
    if (!(id instanceof Uint8Array) || (previous !== null && Buffer.compare(previous, id) >= 0))
      throw new NodeError("damaged", "a namespace's database is corrupt: its chunk ids are out of order; see the node's log");
    previous = id;
  }
}

/** Call it before you trust that `id` has no row, or that a scan resumes behind it. @throws NodeError "damaged"; SQLite's errors */
export function requireOrderAround(sql: OrderStatements, id: Uint8Array): void {
  requireAscending([...sql.below.all(id).reverse(), { id }, ...sql.above.all(id)]);
}
