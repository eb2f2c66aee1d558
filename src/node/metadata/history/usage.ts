/** Finds the part of a shard that only its snapshots keep. */
import type { HistoryUsage } from "../engine.ts";
import { chunkIdOf, chunkName, readableIds } from "../tables/chunk-list.ts";
import type { ChunkSizes } from "../tables/chunk-sizes.ts";
import type { Statements } from "../tables/database.ts";
import type { History } from "./history.ts";

/** Rows, or chunk references, in one step: about a millisecond. */
const STEP_ITEMS = 256;

/** Reads a step at a time, so the result may lack the changes that are made meanwhile. */
export function* historyUsageOf(history: History, live: Pick<Statements, "refs">, sizes: ChunkSizes): Generator<void, HistoryUsage> {
  const references = new Map<string, number>();
  let recordBytes = 0;
  for (let after = 0, items = 0; history.snapshots.length > 0;) {
    const next = history.sql.nextDead.get(after);
    if (next === null) break;
    after = next.row;
    recordBytes += next.bytes;
    const ids = readableIds(next.chunks);
    for (let i = 0; i < ids.length; i++) {
      const name = chunkName(ids.at(i));
      references.set(name, (references.get(name) ?? 0) + 1);
    }
    items += 1 + ids.length;
    if (items < STEP_ITEMS) continue;
    items = 0;
    yield;
  }
  const chunks = new Map<string, number>();
  let items = 0;
  for (const [name, count] of references) {
    const id = chunkIdOf(name);
    if (live.refs.get(id)?.refs === count) chunks.set(name, sizes.row(id)?.bytes ?? 0);
    if (++items % STEP_ITEMS === 0) yield;
  }
  return { recordBytes, chunks };
}
