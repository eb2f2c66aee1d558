/** The context and helpers that the parts of a rewrite share. rewrite-namespace.ts has the overview. */
import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { epochOfRecord } from "#client/crypto/record-seal.ts";
import { NodeError } from "#common/protocol/errors.ts";
import type { ResponseOf, StoredRecord } from "#common/protocol/messages.ts";
import { FsError } from "../posix/errno.ts";
import type { Change, ChangeResult } from "../shard/change.ts";
import type { NodeCalls } from "../shard/node-calls.ts";
import type { ShardClient } from "../shard/shard-client.ts";
import type { SpareLoans } from "../space/spare-loans.ts";
import type { ChunkMover } from "./chunk-mover.ts";
import type { Pace } from "./pace.ts";

/** Records per response. Most responses reach RESPONSE_TARGET_BYTES first. */
const RECORDS_PER_RESPONSE = 1_024;
/** The rate limiter's charge per record, in bytes: a small commit takes the node about 40 us. */
const RECORD_COST_BYTES = 4_096;

/** Why an inode stays under an earlier key. */
export type SkipReason = "damaged" | "busy";

/** Re-encrypted records, with checks that the originals are unchanged. */
type MovedRecords = Required<Pick<Change, "checks" | "puts">> & Pick<Change, "isRelocation">;

/** The totals rewritten so far. */
export interface RewriteTally {
  records: number;
  chunks: number;
  /** Plaintext bytes of the chunks. */
  bytes: number;
}

export interface RewriteTools {
  readonly calls: Pick<NodeCalls, "call">;
  readonly keys: NamespaceKeys;
  readonly shard: ShardClient;
  readonly mover: ChunkMover;
  readonly loans: SpareLoans;
  readonly pace: Pace;
  readonly tally: Pick<RewriteTally, "records">;
  /** The inodes that this pass could not rewrite. An entry counts for its directory. */
  readonly skipped: Map<number, SkipReason>;
  readonly stop: AbortSignal;
}

export type KeyedRecord = ResponseOf<"range">["records"][number];

/** Whether a record has an earlier epoch, or is too malformed to have one. */
export function isOldRecord(keys: NamespaceKeys, record: StoredRecord): boolean {
  return (epochOfRecord(record.value) ?? 0) < keys.sealing.epoch;
}

/** The records with from <= key < to, in key order, a page at a time; ends early when the rewrite is to stop. */
export async function* pages(
  { calls, shard, stop }: Pick<RewriteTools, "calls" | "stop"> & { readonly shard: Pick<ShardClient, "name"> },
  from: Uint8Array,
  to: Uint8Array,
): AsyncGenerator<KeyedRecord[]> {
  for (let at = from, more = true; more && !stop.aborted;) {
    const { response } = await calls.call("range", { ns: shard.name, from: at, to, limit: RECORDS_PER_RESPONSE });
    const last = response.records.at(-1);
    if (last === undefined) return;
    at = afterKey(last.key);
    more = response.more;
    yield response.records;
  }
}

/** The smallest key above this one. */
export function afterKey(key: Uint8Array): Uint8Array {
  return Buffer.concat([key, new Uint8Array(1)]);
}

/**
 * Commits re-encrypted records. null: one of their chunks is gone, and must be uploaded again.
 * @throws NodeError, TransportError, FsError
 */
export async function commitMoved({ shard, pace, tally }: RewriteTools, change: MovedRecords): Promise<ChangeResult | null> {
  try {
    const result = await shard.commit(change);
    if (!result.ok) return result;
    tally.records += change.puts.length;
    await pace.spend(RECORD_COST_BYTES * change.puts.length);
    return result;
  } catch (error) {
    const cause = error instanceof FsError ? (error.cause ?? error) : error;
    if (cause instanceof NodeError && cause.code === "missing_chunk") return null;
    throw cause;
  }
}
