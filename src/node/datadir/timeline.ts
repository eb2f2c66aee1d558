/**
 * Distinguishes current metadata from an empty, older or copied state. Each process that changes the metadata also increments a counter in
 * it, under a random run id. A position names one such step. Node disks and the chunk store keep the latest position, and metadata that
 * lacks it was rolled back.
 *
 * Only the run itself increments its counter, so a restored state never regains a lost position, however much it changes afterwards.
 */
import { z } from "zod";

/** Runs remembered for each writer. A position older than all of them counts as contained. */
const RUNS_MAX = 64;
const RUN_ID_BYTES = 8;

/** The last count of each run of one writer, oldest first. Counts rise across runs. */
export const runsSchema = z.array(z.object({ run: z.string(), count: z.int() }));
export type Runs = z.infer<typeof runsSchema>;

export const positionSchema = z.object({
  /** A node's name in a cluster; empty for a single node. */
  writer: z.string(),
  run: z.string(),
  count: z.int(),
  /** Milliseconds since the epoch, by the writer's clock. Never used to order positions. */
  atMs: z.number(),
});
export type Position = z.infer<typeof positionSchema>;

/** The timeline of a single node's data directory, or of a cluster's etcd. */
export interface Timeline {
  /** The timeline's name, for messages. */
  readonly name: string;
  /** The newest position known to be in the metadata. */
  readonly latest: Position | null;
  /** Identifies the directory or the etcd cluster. A copy has the same timeline and another home. */
  home(): Promise<string>;
  contains(position: Position): Promise<boolean>;
  /** Adds a position, durably. */
  advance(): Promise<void>;
  /** Whether the metadata was restored, and the operator has not given it the chunk store yet. */
  isGuest(): Promise<boolean>;
  setGuest(isGuest: boolean): Promise<void>;
  /** The chunk store's term (store-claim.ts) that this metadata belongs to; null: it has never seen a claim. */
  term(): Promise<number | null>;
  setTerm(term: number): Promise<void>;
}

export function newRun(): string {
  return crypto.getRandomValues(new Uint8Array(RUN_ID_BYTES)).toHex();
}

export function hasPosition(runs: Runs, { run, count }: Position): boolean {
  const known = runs.find((each) => each.run === run);
  if (known !== undefined) return known.count >= count;
  return runs.length >= RUNS_MAX && count < (runs[0]?.count ?? 0);
}

export function advanced(runs: Runs, writer: string, run: string): { runs: Runs; position: Position } {
  const count = (runs.at(-1)?.count ?? 0) + 1;
  return {
    runs: [...runs.filter((each) => each.run !== run), { run, count }].slice(-RUNS_MAX),
    position: { writer, run, count, atMs: Date.now() },
  };
}

export function timeOf({ atMs }: Position): string {
  return new Date(atMs).toISOString();
}
