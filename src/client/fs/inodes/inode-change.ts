/** Optimistic update of one inode's record: build the change from the cached state, commit it, and rebuild it after a conflict. */
import type { ByteRange } from "#common/protocol/model/byte-ranges.ts";
import { inodeKey } from "#common/protocol/model/record-keys.ts";
import { encodeInode, type InodeAttributes } from "../records/inode-record.ts";
import type { BufferedEffect, Change, PlainPut } from "../shard/change.ts";
import { CorruptionError } from "../shard/corruption.ts";
import type { Inode } from "./inode.ts";
import type { NamespaceCache } from "./namespace.ts";

export interface InodeChange {
  attributes: InodeAttributes;
  puts?: PlainPut[];
  deletes?: Uint8Array[];
  deletePrefixes?: Uint8Array[];
  /** The bytes that the change writes, zeroes or cuts off. */
  range?: ByteRange;
  /** See Change. */
  buffered?: BufferedEffect;
  request?: number;
  /** Updates the cached extents after the commit, unless they already belong to another mount's later one. */
  applied?(): void;
}

/** The put of an inode's record. */
export function inodePut(number: number, attributes: InodeAttributes): PlainPut {
  return { key: inodeKey(number), fileId: attributes.fileId, link: 0, chunks: [], plaintext: encodeInode(attributes) };
}

/** A check that the inode's record still has the cached version. */
export function unchanged(inode: Inode): Change["checks"][number] {
  const key = inodeKey(inode.number);
  if (inode.corruptVersion === 0) return { kind: "absent", key };
  return { kind: "version", key, version: inode.corruptVersion ?? inode.version };
}

/**
 * Commits the change that `build` returns, and rebuilds it after each conflict. The caller holds the inode's lock.
 * Throws ESTALE if the inode is gone.
 */
export async function changeInode(namespace: NamespaceCache, inode: Inode, build: () => InodeChange | Promise<InodeChange>): Promise<void> {
  using retry = namespace.shard.queue.retrier(inode.isDirectory);
  for (;;) {
    // Take the version first: another mount's change can arrive while build() waits.
    const basis = unchanged(inode);
    if (inode.isCorrupt) throw new CorruptionError(`inode ${inode.ino}`);
    const { attributes, puts = [], applied, range, ...rest } = await build();
    const isKnown = namespace.isCurrent(inode);
    const result = await namespace.shard.commit({
      ...rest,
      checks: inode.isDirectory ? [basis, { kind: "present", key: inodeKey(inode.number) }] : [basis],
      puts: [...puts, inodePut(inode.number, attributes)],
      // The version does not cover a directory's counters, so a lease would make outdated ones count as current.
      leases: inode.isLeased || inode.isDirectory ? [] : [inode.number],
      isKnown,
      changed: range && [{ ino: inode.number, ranges: [range] }],
    });
    if (result.ok) {
      if (!inode.committed(result.seq, attributes)) return inode.forgetMemory();
      if (result.leased.length > 0) inode.leaseGranted();
      return applied?.();
    }
    await retry.afterConflict([inode]);
    await namespace.fetch(inode.number);
  }
}
