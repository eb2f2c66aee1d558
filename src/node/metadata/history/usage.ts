/** Finds the part of a shard that only its snapshots keep, or only some files. */
import { inodePrefix } from "#common/protocol/model/record-keys.ts";
import type { HistoryUsage } from "../engine.ts";
import { chunkIdOf, chunkName, readableIds } from "../tables/chunk-list.ts";
import type { ChunkSizes } from "../tables/chunk-sizes.ts";
import type { ReplacedRow, Statements } from "../tables/database.ts";
import type { History } from "./history.ts";

/** Rows, or chunk references, in one step: about a millisecond. */
const STEP_ITEMS = 256;

type Row = Pick<ReplacedRow, "bytes" | "chunks">;

export function historyUsageOf(history: History, live: Pick<Statements, "refs">, sizes: ChunkSizes): Generator<void, HistoryUsage> {
  return usageOf(deadRows(history), live, sizes);
}

export function filesUsageOf(
  inos: readonly number[],
  live: Pick<Statements, "refs" | "rangeChunks">,
  sizes: ChunkSizes,
): Generator<void, HistoryUsage> {
  const rows = inos.values().flatMap((ino) => live.rangeChunks.all(inodePrefix(ino), inodePrefix(ino + 1)));
  return usageOf(rows, live, sizes);
}

function* deadRows(history: History): Generator<Row> {
  for (let after = 0; history.snapshots.length > 0;) {
    const next = history.sql.nextDead.get(after);
    if (next === null) return;
    after = next.row;
    yield next;
  }
}

/** Reads a step at a time, so the result may lack the changes that are made meanwhile. */
function* usageOf(rows: Iterable<Row>, live: Pick<Statements, "refs">, sizes: ChunkSizes): Generator<void, HistoryUsage> {
  const references = new Map<string, number>();
  let recordBytes = 0;
  let items = 0;
  for (const next of rows) {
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
  for (const [name, count] of references) {
    const id = chunkIdOf(name);
    if (live.refs.get(id)?.refs === count) chunks.set(name, sizes.row(id)?.bytes ?? 0);
    if (++items % STEP_ITEMS === 0) yield;
  }
  return { recordBytes, chunks };
}
