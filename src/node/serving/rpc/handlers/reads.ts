/** Metadata reads. A read first recalls other sessions' exclusive leases, and may grant a lease on the inodes that it returns. */

import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { RESPONSE_TARGET_BYTES } from "#common/protocol/limits.ts";
import type { InodeBundle, InodeWant, StoredRecord } from "#common/protocol/messages.ts";
import { inodeOfKey, regionKey } from "#common/protocol/model/record-keys.ts";
import type { HandlerTable } from "#common/transport/rpc-server/frame-server.ts";
import type { RangeResponse } from "#node/metadata/engine.ts";
import { then } from "#node/replies.ts";
import type { Namespace } from "#node/tenant/namespace-set.ts";
import type { ConnectionState } from "../connection-state.ts";
import { GET_MAX_BYTES, recordsReply } from "./records-reply.ts";

const NONE = (): number[] => [];

type ReadOp = "get" | "inode" | "queueFetch" | "lookup" | "list" | "range";

export function readHandlers(connection: ConnectionState): Pick<HandlerTable, ReadOp> {
  return {
    get: ({ ns, keys }) => {
      const namespace = connection.tenant.namespace(ns);
      const read = (): MaybePromise<(StoredRecord | null)[] | null> => namespace.shard.get(keys, GET_MAX_BYTES);
      return then(readBuffered(connection, namespace, keys.map(inodeOfKey), read, NONE), recordsReply);
    },
    inode: ({ ns, ino, want }) => {
      const namespace = connection.tenant.namespace(ns);
      return then(
        readBuffered(connection, namespace, [ino], () => namespace.shard.inode(ino, want.region0MaxBytes), NONE),
        (inode) => {
          if (want.lease) inode.leased = grant(connection, namespace, ino);
          return { response: { inode } };
        },
      );
    },
    queueFetch: async ({ ns, ino, regions }) => {
      const { session } = connection;
      const isWaiting = await connection.tenant.namespace(ns).queues.join(session, ino, false);
      if (isWaiting || session.ended) return { response: { inode: null, records: [] } };
      const namespace = connection.tenant.namespace(ns);
      const inode = await then(
        readBuffered(connection, namespace, [ino], () => namespace.shard.inode(ino, 0), NONE),
        (found) => ({ ...found, leased: grant(connection, namespace, ino) }),
      );
      // After the attributes: a client detects any record that is newer than they are, but not every older one.
      return { response: { inode, records: await leadingRegions(namespace, ino, regions) } };
    },
    lookup: ({ ns, key, want, leaseParent }) => {
      const namespace = connection.tenant.namespace(ns);
      const read = (): ReturnType<typeof namespace.shard.lookup> => namespace.shard.lookup(key, want.region0MaxBytes);
      const found = readBuffered(connection, namespace, [inodeOfKey(key)], read, ({ dentry }) => (dentry === null ? [] : [dentry.link]));
      return then(found, ({ dentry, inode }) => {
        const parentLeased = leaseParent && grant(connection, namespace, inodeOfKey(key));
        return { response: { dentry, inode: lease(connection, namespace, inode, want), parentLeased } };
      });
    },
    list: ({ ns, dir, after, only, limit, inodes, want, leaseDir }) => {
      const namespace = connection.tenant.namespace(ns);
      const read = (): ReturnType<typeof namespace.shard.list> =>
        namespace.shard.list(dir, only ?? after, limit, RESPONSE_TARGET_BYTES, inodes ? want.region0MaxBytes : null);
      const listed = readBuffered(connection, namespace, [dir], read, (found) => found.entries.map(({ dentry }) => dentry.link));
      return then(listed, ({ entries, more, counters }) => {
        for (const { inode } of entries) lease(connection, namespace, inode, want);
        return { response: { entries, more, counters, dirLeased: leaseDir && grant(connection, namespace, dir) } };
      });
    },
    range: ({ ns, from, to, limit }) => {
      const namespace = connection.tenant.namespace(ns);
      const read = (): ReturnType<typeof namespace.shard.range> =>
        namespace.shard.range(from, to.length === 0 ? null : to, limit, RESPONSE_TARGET_BYTES);
      const inosOf = (found: RangeResponse): number[] => found.records.map(({ key }) => inodeOfKey(key));
      return then(readBuffered(connection, namespace, [inodeOfKey(from)], read, inosOf), (response) => ({ response }));
    },
  };
}

/** The records of the first regions, as many as one response holds. */
async function leadingRegions({ shard }: Namespace, ino: number, regions: readonly number[]): Promise<(StoredRecord | null)[]> {
  const keys = regions.map((region) => regionKey(ino, region));
  for (let count = keys.length; count > 0; count >>= 1) {
    const records = await shard.get(keys.slice(0, count), RESPONSE_TARGET_BYTES);
    if (records !== null) return records;
  }
  return [];
}

function grant(connection: ConnectionState, namespace: Namespace, ino: number): boolean {
  return ino !== 0 && namespace.leases.grant(connection.session, ino);
}

/** Call in the same event loop turn as the read, so that no change can come between the two. */
function lease(connection: ConnectionState, namespace: Namespace, inode: InodeBundle | null, want: InodeWant): InodeBundle | null {
  if (inode !== null && want.lease) inode.leased = grant(connection, namespace, inode.ino);
  return inode;
}

/** Reads after other sessions have flushed their batches for the `asked` inodes and for those in the response (`inosOf`). */
function readBuffered<T>(
  connection: ConnectionState,
  { leases }: Namespace,
  asked: readonly number[],
  read: () => MaybePromise<T>,
  inosOf: (response: T) => number[],
): MaybePromise<T> {
  return leases.exclusive.isEmpty ? read() : readAfterRecall(connection, leases, asked, read, inosOf);
}

async function readAfterRecall<T>(
  connection: ConnectionState,
  { exclusive }: Namespace["leases"],
  asked: readonly number[],
  read: () => MaybePromise<T>,
  inosOf: (response: T) => number[],
): Promise<T> {
  const who = connection.greeted?.session ?? null;
  for (let before = asked; ;) {
    for (let wait = exclusive.recall(who, before); wait !== null; wait = exclusive.recall(who, before)) await wait;
    const response = await read();
    before = inosOf(response);
    if (exclusive.recall(who, before) === null) return response;
  }
}
