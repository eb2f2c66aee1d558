/** The context and helpers that the parts of fsck share. check-namespace.ts has the overview. */

import type { NamespaceKeys } from "#client/crypto/namespace-keys.ts";
import { forEachConcurrently } from "#common/async/concurrently.ts";
import type { StoredRecord } from "#common/protocol/messages.ts";
import type { FileRef } from "../shard/loaded.ts";
import type { NodeCalls } from "../shard/node-calls.ts";
import type { ShardClient } from "../shard/shard-client.ts";
import type { Finding } from "./finding.ts";

export interface CheckTools {
  readonly calls: Pick<NodeCalls, "call">;
  readonly keys: NamespaceKeys;
  readonly shard: ShardClient;
  readonly stop: AbortSignal;
  readonly onFinding: (finding: Finding) => void;
  /** The lost+found directory, for inodes without a name; null if there is none. */
  readonly lostDirectory: () => Promise<FileRef | null>;
}

/** Concurrent requests: enough to hide latency, while leaving most of the node to other clients. */
const CALLS_AT_ONCE = 16;

/** Runs `work` on all items, several at a time. @throws the first error */
export async function forEach<T>(items: Iterable<T>, stop: AbortSignal, work: (item: T) => Promise<void>): Promise<void> {
  await forEachConcurrently(items, CALLS_AT_ONCE, async (item) => {
    if (!stop.aborted) await work(item);
  });
}

export async function getRecords(
  { calls, shard }: Pick<CheckTools, "calls" | "shard">,
  wanted: readonly Uint8Array[],
): Promise<(StoredRecord | null)[]> {
  return (await calls.call("get", { ns: shard.name, keys: [...wanted] })).response.records;
}
