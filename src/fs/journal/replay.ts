/**
 * Going on where another process of the mount has died: what its journal has is on the node afterwards (changes), or buffered here (bytes), as it was
 * there. May be begun again when it fails, or when this process dies, too.
 */
import type { ContentStore } from "../content/content-store.ts";
import type { FileWriter } from "../content/file-writer.ts";
import type { Namespace } from "../inodes/namespace.ts";
import { FsError } from "../posix/errno.ts";
import type { Change } from "../shard/change.ts";
import { GatheredChange } from "../shard/changes.ts";
import { DamageError } from "../shard/damage.ts";
import type { PastBatch, PastDelta, PastNamespace } from "./history.ts";
import type { Journal } from "./journal.ts";

/** Of inodes whose changes are lost, so many are named in the log. */
const LOST_NAMED_MAX = 100;

export interface Replayed {
  /** The kernel's numbers of requests that were carried out, and may come again. */
  readonly done: ReadonlySet<number>;
  /** Inodes of the mount of which something that was acknowledged is lost. */
  readonly lost: ReadonlySet<number>;
}

export interface ReplayTools {
  readonly journal: Journal;
  /** null: there is no such namespace any more. */
  readonly namespaceOf: (name: string) => Namespace | null;
  readonly writer: FileWriter;
  readonly store: ContentStore;
  /** The node has lost deltas of this namespace that it had answered, as by a power failure. */
  readonly hasLostTail: (name: string) => boolean;
  /** The session of the process that has died goes on. */
  readonly isResumed: boolean;
  readonly log: { error(fields: object, message: string): void };
}

/** @throws FsError: the node can't be asked, or takes nothing: nothing is lost yet */
export async function replay({ journal, namespaceOf, writer, store, hasLostTail, isResumed, log }: ReplayTools): Promise<Replayed> {
  const lost = new Set<number>();
  for (const [name, past] of journal.past) {
    const namespace = namespaceOf(name);
    if (namespace === null) {
      log.error({ namespace: name }, "the namespace is gone, and with it what this mount had not sent when its process died");
      continue;
    }
    for (const delta of past.deltas.values()) {
      if (!isResumed && delta.outcome === "unknown" && delta.effect !== null) lost.add(namespace.mountIno(delta.effect.number));
    }
    await Promise.all([...past.deltas.values()].map((delta) => askOutcome(namespace, delta, isResumed)));
    for (const batch of past.batches.values()) {
      if (batch.outcome === "unknown" && batch.changes.length > 0) await sendAgain(namespace, store, past, batch);
      if (batch.outcome === "refused") for (const number of numbersOf(batch)) lost.add(namespace.mountIno(number));
    }
    // What was learned of them while the namespace was opened is older.
    namespace.distrustAll();
  }
  const { done } = journal;
  for (const [name, past] of journal.past) {
    const namespace = namespaceOf(name);
    if (namespace === null) continue;
    // What the bytes lay on may be gone: zeros would stand there.
    if (hasLostTail(name)) for (const { number } of past.bufferedFiles()) lost.add(namespace.mountIno(number));
    else for (const ino of await restoreFiles(namespace, past, writer)) lost.add(ino);
  }
  journal.replayed();
  if (lost.size > 0) {
    const inos = [...lost].slice(0, LOST_NAMED_MAX);
    log.error(
      { inos, count: lost.size },
      "what was answered is lost: others changed the same when this mount's process had died, or the storage node has forgotten the mount or what it had",
    );
  }
  return { done, lost };
}

/** `isResumed` false: the node has forgotten what it has applied. */
async function askOutcome({ shard }: Namespace, delta: PastDelta, isResumed: boolean): Promise<void> {
  if (delta.outcome !== "unknown") return;
  // What was written is not written again then: it may be there, and have been changed since.
  const isApplied = isResumed ? await shard.wasApplied(delta.id) : delta.effect !== null;
  delta.outcome = isApplied ? "applied" : "refused";
  shard.journal?.answered({ checks: [], request: delta.request }, delta.id, isApplied);
}

async function sendAgain({ shard }: Namespace, store: ContentStore, { versions }: PastNamespace, batch: PastBatch): Promise<void> {
  const gathered = new GatheredChange();
  for (const change of batch.changes) gathered.add(change);
  const change = gathered.toChange();
  const real: Change["checks"] = change.checks.map((check) =>
    check.kind === "version" ? { ...check, version: versions.get(check.version) ?? check.version } : check,
  );
  if (batch.id === null) {
    batch.id = shard.newDeltaId();
    shard.journal?.batch(batch.version, batch.id, batch.isDurable);
  }
  const sent = await Promise.all(batch.chunks.map(({ blocks, epoch }) => store.putAgain(blocks, epoch)));
  const result = await shard.commitAgain({ ...change, checks: real, durable: batch.isDurable }, batch.id);
  // The node counts puts, and the process before may have made one, too.
  shard.releaseChunks(sent);
  batch.outcome = result.ok ? "applied" : "refused";
  if (result.ok) versions.set(batch.version, result.seq);
  shard.journal?.settled(batch, batch.version, result.ok ? result.seq : 0);
}

function numbersOf({ changes }: PastBatch): ReadonlySet<number> {
  const gathered = new GatheredChange();
  for (const change of changes) gathered.add(change);
  return gathered.numbers;
}

/** Returns files of the mount for which that can't be. */
async function restoreFiles(namespace: Namespace, past: PastNamespace, writer: FileWriter): Promise<number[]> {
  const lost: number[] = [];
  for (const file of past.bufferedFiles()) {
    try {
      const inode = await namespace.fetch(file.number);
      inode.isOrphan = inode.stored.nlink === 0;
      await writer.restore(namespace, inode, file);
    } catch (error) {
      if (error instanceof DamageError) lost.push(namespace.mountIno(file.number));
      // It was deleted.
      else if (!(error instanceof FsError && error.code === "ESTALE")) throw error;
    }
  }
  return lost;
}
