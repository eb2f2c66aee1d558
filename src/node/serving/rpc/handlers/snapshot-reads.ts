/** Metadata reads of a snapshot. Nothing in it changes, so they recall nothing and grant no lease, and any node with a copy can serve them. */
import type { MaybePromise } from "#common/async/maybe-promise.ts";
import { RESPONSE_TARGET_BYTES } from "#common/protocol/limits.ts";
import type { SnapshotReadOp } from "#common/protocol/model/snapshots.ts";
import type { HandlerTable } from "#common/transport/rpc-server/frame-server.ts";
import type { ShardReader } from "#node/metadata/engine.ts";
import { then } from "#node/replies.ts";
import { GET_MAX_BYTES, recordsReply } from "./records-reply.ts";

/** Runs `read` on the snapshot with this address. @throws NodeError "not_found" */
type SnapshotAccess = <T>(address: string, read: (reader: ShardReader) => MaybePromise<T>) => MaybePromise<T>;

export function snapshotReadHandlers(inSnapshot: SnapshotAccess): Pick<HandlerTable, SnapshotReadOp> {
  return {
    get: ({ ns, keys }) => inSnapshot(ns, (reader) => then(reader.get(keys, GET_MAX_BYTES), recordsReply)),
    inode: ({ ns, ino, want }) =>
      inSnapshot(ns, (reader) => then(reader.inode(ino, want.region0MaxBytes), (inode) => ({ response: { inode } }))),
    lookup: ({ ns, key, want }) =>
      inSnapshot(ns, (reader) =>
        then(reader.lookup(key, want.region0MaxBytes), (found) => ({ response: { ...found, parentLeased: false } })),
      ),
    list: ({ ns, dir, after, only, limit, inodes, want }) =>
      inSnapshot(ns, (reader) =>
        then(reader.list(dir, only ?? after, limit, RESPONSE_TARGET_BYTES, inodes ? want.region0MaxBytes : null), (listing) => ({
          response: { ...listing, dirLeased: false },
        })),
      ),
    range: ({ ns, from, to, limit }) =>
      inSnapshot(ns, (reader) =>
        then(reader.range(from, to.length === 0 ? null : to, limit, RESPONSE_TARGET_BYTES), (response) => ({ response })),
      ),
  };
}
