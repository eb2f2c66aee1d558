/** Compares a snapshot with another one or with the live tree, as a client of its own. */

import { openToolClient, type ToolClientOptions } from "#client/assembly/open-tool-client.ts";
import { useSnapshot } from "#client/assembly/use-snapshot.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import type { Name } from "#client/fs/posix/vfs.ts";
import { GuardedCalls } from "#client/fs/shard/guarded-calls.ts";
import { isGoneFromNode } from "#client/fs/shard/node-calls.ts";
import { ShardClient } from "#client/fs/shard/shard-client.ts";
import { diffTrees, type PathChange } from "#client/fs/snapshots/diff-trees.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { NodeError, TransportError } from "#common/protocol/errors.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";

/**
 * `before` is a snapshot's address, and `after` another one or the namespace's original name. See diffTrees for the rest.
 * @throws CommandError, TransportError, NodeError, FsError
 */
export async function diffSnapshots(
  options: ToolClientOptions,
  before: string,
  after: string,
  path: readonly Name[],
): Promise<PathChange[] | null> {
  const ns = namespaceOf(before);
  const granted = options.credentials.grant?.namespaces.find((entry) => entry.ns === ns)?.snapshot ?? null;
  if (granted !== null && after === ns)
    throw new CommandError(ExitStatus.notAuthorized, `the grant covers only snapshot ${granted.name}; ask for one of the whole namespace`);
  const client = await openToolClient(options);
  try {
    for (const address of [before, after]) if (address !== ns) await useSnapshot(client.session, address);
    const calls = new GuardedCalls(client.calls, client.lifecycle);
    const shardOf = (address: string): ShardClient => new ShardClient(calls, client.keys.namespace(ns), null, address);
    return await diffTrees(shardOf(before), shardOf(after), path);
  } catch (error) {
    if (isGoneFromNode(error))
      throw new CommandError(ExitStatus.failure, "a snapshot was deleted during the comparison; see: kiseki snapshot list", {
        cause: error,
      });
    throw error instanceof FsError && (error.cause instanceof NodeError || error.cause instanceof TransportError) ? error.cause : error;
  } finally {
    await client.close();
  }
}
