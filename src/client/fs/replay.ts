/**
 * Resumes the work of a mount process that has died. The journal's batches go back into the write-behind queue, and its buffered writes
 * into this process's buffers. Replay can be repeated if it fails, or if this process dies too.
 */

import type { ChunkRef } from "#client/crypto/chunk-seal.ts";
import { discard } from "#common/discard.ts";
import type { Logger } from "#common/log.ts";
import { ROOT_INO } from "#common/protocol/limits.ts";
import type { NamespaceCache } from "./inodes/namespace.ts";
import type { ChunkEntry } from "./journal/entries.ts";
import type { CrashJournal } from "./journal/journal.ts";
import type { PastBatch, PastDelta, PastNamespace } from "./journal/past.ts";
import { FsError, isStale } from "./posix/errno.ts";
import { Batch } from "./shard/batch.ts";
import { CorruptionError } from "./shard/corruption.ts";
import type { FileWriter } from "./write/file-writer.ts";

/** The maximum number of inodes with lost changes that the log lists. */
const LOST_NAMED_MAX = 100;
/** The delay before retrying a request that the node refuses for lack of space. */
const RETRY_MS = 1_000;

export interface Replayed {
  /** The FUSE ids of executed requests, which the kernel may resend. */
  readonly done: ReadonlySet<number>;
  /** Files of the mount whose open descriptors have lost acknowledged writes. */
  readonly lost: ReadonlySet<number>;
}

export interface ReplayTools {
  readonly journal: CrashJournal;
  /** The namespace of this name, or null if it no longer exists. */
  readonly namespaceOf: (name: string) => NamespaceCache | null;
  readonly writer: FileWriter;
  /** The node has lost acknowledged deltas of this namespace, for example in a power failure. */
  readonly hasLostTail: (name: string) => boolean;
  /** The dead process's session was resumed. */
  readonly isResumed: boolean;
  /** The mount's inode numbers of open files and directories. */
  readonly openInos: readonly number[];
  readonly stop: AbortSignal;
  readonly log: Logger;
}

/** @throws FsError if the node is unreachable. Nothing is lost, and replay can be repeated. */
export async function replay(tools: ReplayTools): Promise<Replayed> {
  const { journal, namespaceOf, writer, hasLostTail, isResumed, log } = tools;
  /** Buffered writes that may not have been stored. */
  const lost = new Set<number>();
  /** Files whose loss a rebase has reported. */
  const fenced = new Set<number>();
  for (const [name, past] of journal.past) {
    const namespace = namespaceOf(name);
    if (namespace === null) {
      log.error({ namespace: name }, "the namespace was deleted; the changes that the previous mount process had not sent are lost");
      journal.losses.add({ inos: [], recovered: 0, discarded: 1, isUnreported: true });
      continue;
    }
    for (const delta of past.deltas.values()) {
      if (!isResumed && delta.outcome === "unknown" && delta.effect !== null) lost.add(namespace.mountIno(delta.effect.number));
    }
    await Promise.all([...past.deltas.values()].map((delta) => untilAccepted(tools, () => resolveOutcome(namespace, delta, isResumed))));
    for (const number of await sendBatches(namespace, past, tools)) fenced.add(namespace.mountIno(number));
    // The inodes cached while the namespace was opened predate these changes.
    namespace.leases.markAllStale();
  }
  const { done } = journal;
  for (const [name, past] of journal.past) {
    const namespace = namespaceOf(name);
    if (namespace === null) continue;
    // The data under these writes may be lost, and restoring them would leave zeros there.
    if (hasLostTail(name)) for (const { number } of past.bufferedFiles()) lost.add(namespace.mountIno(number));
    else for (const ino of await restoreFiles(namespace, past, writer, fenced.union(lost))) lost.add(ino);
  }
  if (lost.size > 0) {
    journal.losses.add({ inos: [...lost], recovered: 0, discarded: lost.size, isUnreported: true });
    log.error(
      { inos: [...lost].slice(0, LOST_NAMED_MAX), count: lost.size },
      "acknowledged writes may be lost: the storage node has forgotten this mount, or has lost the data that they build on",
    );
  }
  journal.replayed();
  return { done, lost: lost.union(fenced) };
}

/** A full disk or quota must not count as a failed start, because the supervisor gives up after a few of those. */
async function untilAccepted({ stop, log }: ReplayTools, request: () => Promise<void>): Promise<void> {
  for (let isFirst = true; ; isFirst = false) {
    try {
      return await request();
    } catch (error) {
      if (!(error instanceof FsError) || error.code === "EKEYREVOKED" || error.code === "ESTALE" || stop.aborted) throw error;
      if (isFirst) log.warn({ err: error }, "journal replay waits until the storage node accepts changes again");
    }
    await Bun.sleep(RETRY_MS);
  }
}

/** Finds out whether a delta was applied. Without `isResumed`, the node has forgotten which deltas it applied. */
async function resolveOutcome({ shard, journal }: NamespaceCache, delta: PastDelta, isResumed: boolean): Promise<void> {
  if (delta.outcome !== "unknown") return;
  // Without the session, writes are not repeated: they may have been applied and overwritten since.
  const isApplied = isResumed ? await shard.wasApplied(delta.id) : delta.effect !== null;
  delta.outcome = isApplied ? "applied" : "refused";
  journal?.resolved({ checks: [], request: delta.request }, delta.id, isApplied);
}

/**
 * Queues the unsettled batches, and waits for them. If the node refuses them, the mount starts without waiting, unless it needs their
 * result to reopen files. Returns the files whose content a rebase has dropped.
 */
async function sendBatches(namespace: NamespaceCache, past: PastNamespace, tools: ReplayTools): Promise<number[]> {
  const { shard } = namespace;
  const queue = shard.batches;
  const all = [...past.batches.values()];
  const unsettled = all.filter(({ outcome, changes }) => outcome === "unknown" && changes.length > 0);
  if (queue === null || unsettled.length === 0) return [];
  const batches = unsettled.map((batch) => toBatch(namespace, batch, tools));
  const merged = all.flatMap(({ outcome, rebase }) => (outcome === "applied" ? (rebase?.merged ?? []) : []));
  queue.adopt(batches, past.versions, merged);
  const open = tools.openInos.filter((ino) => namespace.mountIno(namespace.numberOf(ino)) === ino).map((ino) => namespace.numberOf(ino));
  const needed = [ROOT_INO, ...open, ...past.bufferedFiles().map(({ number }) => number)];
  const isNeeded = (): boolean => shard.exclusiveStats === null || needed.some((number) => queue.isOutdatedOnNode(number));
  await untilAccepted(tools, () => queue.flush().catch((error) => (isNeeded() ? Promise.reject(error) : discard(error))));
  return batches.flatMap(({ dropped }) => dropped);
}

function toBatch({ shard }: NamespaceCache, past: PastBatch, { journal, writer: { buffer }, isResumed }: ReplayTools): Batch {
  const sent = new Map<ChunkEntry, ChunkRef>();
  // The node counts puts, and the dead process may have made one too.
  const batch = new Batch(past.version, { onSettled: () => shard.releaseChunks([...sent.values()]) });
  batch.isAdopted = true;
  batch.isDurable = past.isDurable;
  if (past.id !== null) batch.earlierDelta = { id: past.id, outcome: past.rebase, isForgotten: !isResumed };
  for (const change of past.changes) batch.change.add(change);
  for (const [number, origin] of past.origins) batch.origins.set(number, origin);
  const named = past.changes.flatMap(({ puts = [] }) => puts.flatMap(({ chunks }) => chunks));
  for (const chunk of past.chunks) {
    const send = async (): Promise<boolean> => {
      const ref = sent.get(chunk) ?? (await buffer.putAgain(chunk.blocks, shard.keysName, chunk.epoch));
      sent.set(chunk, ref);
      // The chunk may get another id than the one that the records name.
      return buffer.isStoredAs(ref, named);
    };
    batch.unsent.push({ send, release: () => undefined });
  }
  journal.hold(batch, past.position);
  return batch;
}

/** Buffers the writes again, except those of `fenced` files. Returns the files of the mount for which that fails. */
async function restoreFiles(
  namespace: NamespaceCache,
  past: PastNamespace,
  writer: FileWriter,
  fenced: ReadonlySet<number>,
): Promise<number[]> {
  const lost: number[] = [];
  for (const file of past.bufferedFiles()) {
    if (fenced.has(namespace.mountIno(file.number))) continue;
    try {
      const inode = await namespace.fetch(file.number);
      inode.restoreLifeCycle(inode.stored.nlink === 0);
      await writer.restore(namespace, inode, file);
    } catch (error) {
      if (error instanceof CorruptionError) lost.push(namespace.mountIno(file.number));
      // The file was deleted.
      else if (!isStale(error)) throw error;
    }
  }
  return lost;
}
