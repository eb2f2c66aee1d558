/** Builds the read-only volume of a snapshot, for a snapshot mount or for .kiseki/snapshots. */
import { NamespaceCache, type NamespaceOptions } from "#client/fs/inodes/namespace.ts";
import { Tree } from "#client/fs/names/tree.ts";
import { isStale } from "#client/fs/posix/errno.ts";
import type { NodeCalls } from "#client/fs/shard/node-calls.ts";
import { SnapshotNodeCalls } from "#client/fs/snapshots/snapshot-node-calls.ts";
import { Volume, type VolumeTools } from "#client/fs/volume.ts";
import type { Logger } from "#common/log.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import type { Client } from "../open-client.ts";

interface MountParts {
  readonly client: Client;
  readonly calls: NodeCalls;
  readonly tools: VolumeTools;
  readonly log: Logger;
}

/** Sends no request. */
export function openSnapshot(
  { client, calls, tools, log }: MountParts,
  address: string,
  options: Pick<NamespaceOptions, "index" | "budget" | "isImmutable">,
): Volume {
  const snapshotCalls = new SnapshotNodeCalls(calls);
  const keys = client.keys.namespace(namespaceOf(address));
  const namespace = new NamespaceCache(snapshotCalls, keys, {
    name: address,
    log,
    ...options,
    metaTtlMs: client.settings.metaTtlMs,
    listener: tools.prefetcher,
  });
  return new Volume(namespace, new Tree(namespace, client.sessionId, tools.reader.smallFiles), { ...tools, trash: null });
}

/** A namespace gets its root directory from its first mount. @throws CommandError, FsError */
export async function requireRoot({ namespace }: Volume): Promise<void> {
  try {
    await namespace.fetch(ROOT_INO);
  } catch (error) {
    if (!isStale(error)) throw error;
    const why = "the snapshot was just deleted, or is older than the namespace's first mount";
    throw new CommandError(ExitStatus.failure, `${why}; see: kiseki snapshot list`, { cause: error });
  }
}
