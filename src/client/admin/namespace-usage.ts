/** The usage of each namespace. The node has the sums, but only a client can find the trash, whose name is encrypted. */
import type { Client } from "#client/assembly/open-client.ts";
import { openToolClient, type ToolClientOptions } from "#client/assembly/open-tool-client.ts";
import { FsError } from "#client/fs/posix/errno.ts";
import { FileType } from "#client/fs/records/inode-record.ts";
import { GuardedCalls } from "#client/fs/shard/guarded-calls.ts";
import type { FileRef } from "#client/fs/shard/loaded.ts";
import { ShardClient } from "#client/fs/shard/shard-client.ts";
import { TRASH_PATH } from "#client/fs/trash/trash-layout.ts";
import { TrashUsage } from "#client/fs/trash/trash-usage.ts";
import { forEachConcurrently } from "#common/async/concurrently.ts";
import { withTimeout } from "#common/async/timeout.ts";
import { CommandError, ExitStatus } from "#common/process/failure.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import { namespaceOf } from "#common/protocol/model/snapshots.ts";
import { VERSION } from "#common/version.ts";

/** The time for counting the trash of all namespaces together. */
const TRASH_TIMEOUT_MS = 10_000;
/** Each namespace adds this part of that time, because the node must open it: 50 ms, a few times what a slow machine takes. */
const NAMESPACE_PART = 1 / 200;
/** Namespaces whose trash is counted concurrently, so that a few large ones do not use up the time of the others. */
const COUNTED_AT_ONCE = 16;

/** The field names are those of `kiseki namespace list -l --json`. A usage of null is unknown. */
export interface NamespaceUsage {
  readonly name: string;
  readonly bytes: { readonly used: number | null; readonly limit: number | null };
  readonly inodes: { readonly used: number | null; readonly limit: number | null };
  readonly snapshots: { readonly count: number | null; readonly bytes: number | null };
  readonly trash: { readonly bytes: number | null };
  /** Set if `snapshots.bytes` is no part of `bytes.used`, as for a Kubernetes volume. */
  readonly excludesSnapshots?: true;
}

/** Lists the namespaces that the credentials reach, sorted by name. @throws CommandError, TransportError, NodeError, IntegrityError */
export async function namespaceUsage(options: ToolClientOptions, trashTimeoutMs = TRASH_TIMEOUT_MS): Promise<NamespaceUsage[]> {
  const client = await openToolClient(options);
  try {
    const { node, names } = client;
    if (node.protocol === 13) {
      const cause = `storage node ${node.peer?.address} runs kiseki ${node.peer?.version}, which cannot list the usage of all namespaces`;
      throw new CommandError(ExitStatus.failure, `${cause}; upgrade it to ${VERSION}, or use kiseki quota for those with a limit`);
    }
    const reported = new Map((await node.call("namespaceUsage", {})).response.namespaces.map((one) => [one.ns, one]));
    // A grant of one snapshot lists its address, and cannot read the live trash.
    const listed = (await names.list(node)).flatMap(({ ns, name }) => {
      const sums = reported.get(namespaceOf(ns));
      return sums === undefined ? [] : { ...sums, name, isLive: ns === sums.ns };
    });
    // The node must open a namespace to find its trash. One that has only a root directory has none.
    const trashBytes = new Map(listed.flatMap(({ ns, inodes }) => (inodes !== null && inodes <= 1 ? [[ns, 0]] : [])));
    const unread = listed.filter(({ ns, isLive }) => isLive && !trashBytes.has(ns)).sort((a, b) => (b.bytes ?? 0) - (a.bytes ?? 0));
    let isOver = false;
    const counting = forEachConcurrently(unread, COUNTED_AT_ONCE, async ({ ns }) => {
      const bytes = isOver ? null : await countTrash(client, ns);
      if (bytes !== null) trashBytes.set(ns, bytes);
    });
    await withTimeout(counting, trashTimeoutMs * (1 + unread.length * NAMESPACE_PART));
    isOver = true;
    return listed
      .sort((a, b) => (a.name < b.name ? -1 : 1))
      .map((one) => ({
        name: one.name,
        bytes: { used: one.bytes, limit: one.limitBytes },
        inodes: { used: one.inodes, limit: one.limitInodes },
        snapshots: { count: one.snapshots, bytes: one.retainedBytes },
        trash: { bytes: trashBytes.get(one.ns) ?? null },
        ...(one.scope === "live" && { excludesSnapshots: true }),
      }));
  } finally {
    // This also ends the counts that are still running.
    await client.close();
  }
}

/** Takes no lease, so no mount waits for it. null: the namespace cannot be read. */
async function countTrash({ calls, lifecycle, keys }: Client, ns: string): Promise<number | null> {
  const shard = new ShardClient(new GuardedCalls(calls, lifecycle), keys.namespace(ns));
  const findTrash = async (): Promise<FileRef | null> => {
    let directory: FileRef = { number: ROOT_INO, fileId: shard.rootFileId };
    for (const name of TRASH_PATH) {
      const { entry } = await shard.lookup(directory, name, { lease: false, region0MaxBytes: 0 });
      if (entry?.dentry.type !== FileType.DIRECTORY) return null;
      directory = entry.dentry;
    }
    return directory;
  };
  return await new TrashUsage({ shard }, findTrash).bytes().catch((error) => (error instanceof FsError ? null : Promise.reject(error)));
}
