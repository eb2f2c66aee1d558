/**
 * Derives from a journal the acknowledged changes that were not on the node when its process died. Pure: replay.ts asks the node for the
 * outcome of the deltas that were in flight.
 */

import { pushAll } from "#common/arrays.ts";
import { addOffset, distance, maxOffset } from "../posix/offsets.ts";
import type { Offset } from "../posix/vfs.ts";
import type { PendingAttributes } from "../records/pending-attributes.ts";
import type { WriteBase } from "../records/write-base.ts";
import type { BufferedEffect, Change } from "../shard/change.ts";
import type { Origin } from "../shard/origin.ts";
import type { RebaseOutcome } from "../shard/rebase-outcome.ts";
import {
  type ChunkEntry,
  decodeAttributes,
  decodeChange,
  decodeEffect,
  decodeOffset,
  decodeOrigins,
  decodeOutcome,
  decodeUnsent,
  EntryKind,
  SEQ_REBASED,
  type WriteEntry,
} from "./entries.ts";

/** The outcome of a delta. `unknown`: it was in flight, or queued. */
export type Outcome = "applied" | "refused" | "unknown";

/** The delta of a call that had no reply yet. */
export interface PastDelta {
  readonly id: number;
  readonly request: number;
  readonly effect: BufferedEffect | null;
  outcome: Outcome;
}

/** Acknowledged changes that form one delta. */
export interface PastBatch {
  readonly version: number;
  /** The position of the batch's first entry. */
  readonly position: number;
  readonly changes: Change[];
  readonly origins: [number, Origin][];
  /** Chunks that the changes reference, and that may not be uploaded. */
  readonly chunks: ChunkEntry[];
  /** The id of the batch's delta, or null if it was not sent. */
  id: number | null;
  /** The outcome of the rebase that the delta `id` commits; null if that delta is the batch itself. */
  rebase: RebaseOutcome | null;
  isDurable: boolean;
  outcome: Outcome;
}

type FileEvent =
  | { readonly kind: "write"; readonly position: number; readonly write: WriteEntry }
  | { readonly kind: "attributes"; readonly position: number; readonly attributes: PendingAttributes }
  | { readonly kind: "moved"; readonly from: Offset; readonly bytes: number }
  | { readonly kind: "based"; readonly at: number; readonly base: WriteBase }
  | { readonly kind: "discarded" }
  | { readonly kind: "delta"; readonly effect: BufferedEffect; readonly isDone: () => boolean };

export interface BufferedWrite {
  readonly offset: Offset;
  readonly data: Uint8Array;
  /** See DirtyLayer.appendFrom. */
  readonly isAppended: boolean;
}

/** A file's buffered writes in order, and its pending attributes. */
export interface BufferedFile {
  readonly number: number;
  /** The position of the oldest entry that the file needs. */
  readonly position: number;
  readonly writes: readonly BufferedWrite[];
  readonly pending: PendingAttributes;
  /** The state under the file's first write, then others that this mount has seen or tried to commit. */
  readonly bases: readonly WriteBase[];
}

export class PastNamespace {
  /** The deltas by id, in the order of the journal. */
  readonly deltas = new Map<number, PastDelta>();
  readonly batches = new Map<number, PastBatch>();
  /** Real versions of provisional ones. */
  readonly versions = new Map<number, number>();
  readonly #files = new Map<number, FileEvent[]>();
  readonly #written = new Set<number>();

  wrote(position: number, write: WriteEntry): void {
    this.#of(write.number).push({ kind: "write", position, write });
    if (write.request !== 0) this.#written.add(write.request);
  }

  /** Adds any entry except a write. `message` is as in EntryKind, without the namespace. */
  add(kind: number, position: number, message: readonly unknown[]): void {
    const [first, second, third, fourth] = message as [number, unknown, unknown, unknown];
    switch (kind) {
      case EntryKind.ATTRIBUTES:
        this.#of(first).push({ kind: "attributes", position, attributes: decodeAttributes(second) });
        return;
      case EntryKind.MOVED:
        this.#of(first).push({ kind: "moved", from: decodeOffset(second), bytes: third as number });
        return;
      case EntryKind.BASED: {
        const [allocated, ctimeSec, ctimeNsec] = fourth as [number, number, number];
        const base = { generation: second as number, size: decodeOffset(third), allocated, ctimeSec, ctimeNsec };
        this.#of(first).push({ kind: "based", at: position, base });
        return;
      }
      case EntryKind.DISCARDED:
        this.#of(first).push({ kind: "discarded" });
        return;
      case EntryKind.SENT: {
        const delta: PastDelta = { id: first, request: second as number, effect: decodeEffect(third), outcome: "unknown" };
        this.deltas.set(first, delta);
        this.#affects(delta.effect, () => delta.outcome === "applied");
        return;
      }
      case EntryKind.RESOLVED: {
        const delta = this.deltas.get(first);
        if (delta !== undefined) delta.outcome = second === true ? "applied" : "refused";
        return;
      }
      case EntryKind.BUFFERED: {
        const change = decodeChange(second);
        const batch = this.#batch(first, position);
        batch.changes.push(change);
        pushAll(batch.origins, decodeOrigins(fourth));
        pushAll(batch.chunks, decodeUnsent(third));
        // The change was acknowledged, so the writes count as stored if the batch is.
        this.#affects(change.buffered ?? null, () => true);
        return;
      }
      case EntryKind.BATCH: {
        const batch = this.#batch(first, position);
        batch.id = second as number;
        batch.rebase = null;
        batch.isDurable = third === true;
        return;
      }
      case EntryKind.REBASING: {
        const batch = this.#batch(first, position);
        batch.id = second as number;
        batch.rebase = decodeOutcome(third);
        return;
      }
      case EntryKind.SETTLED: {
        this.#batch(first, position).outcome = "applied";
        if (second !== SEQ_REBASED) this.versions.set(first, second as number);
        return;
      }
    }
  }

  /** The ids of deltas whose outcome only the node knows. */
  get unresolvedIds(): number[] {
    const batches = [...this.batches.values()].flatMap(({ id, outcome }) => (id === null || outcome !== "unknown" ? [] : id));
    return [...[...this.deltas.values()].filter(({ outcome }) => outcome === "unknown").map(({ id }) => id), ...batches].sort(
      (a, b) => a - b,
    );
  }

  #of(number: number): FileEvent[] {
    return this.#files.getOrInsertComputed(number, () => []);
  }

  #affects(effect: BufferedEffect | null, isDone: () => boolean): void {
    if (effect !== null) this.#of(effect.number).push({ kind: "delta", effect, isDone });
  }

  #batch(version: number, position: number): PastBatch {
    return this.batches.getOrInsertComputed(version, () => ({
      version,
      position,
      changes: [],
      origins: [],
      chunks: [],
      id: null,
      rebase: null,
      isDurable: false,
      outcome: "unknown",
    }));
  }

  /** The FUSE ids of executed requests, with or without a reply. All outcomes must be known. */
  *executedRequests(): Generator<number> {
    yield* this.#written;
    for (const { request, outcome } of this.deltas.values()) if (request !== 0 && outcome === "applied") yield request;
    for (const { changes } of this.batches.values()) for (const { request = 0 } of changes) if (request !== 0) yield request;
  }

  /** Files that have buffered bytes or attributes. All outcomes have to be known. */
  *bufferedFiles(): Generator<BufferedFile> {
    for (const [number, events] of this.#files) {
      const file = bufferedOf(number, events);
      if (file !== null) yield file;
    }
  }
}

/** An event that is not on the node. `isCut`: a truncate has committed or superseded its attributes. */
type Live = Extract<FileEvent, { position: number }> & { readonly isCut?: boolean };

function bufferedOf(number: number, events: readonly FileEvent[]): BufferedFile | null {
  let live: Live[] = [];
  for (const event of events) {
    switch (event.kind) {
      case "write":
      case "attributes":
        live.push(event);
        break;
      case "moved":
        live = move(live, event.from, event.bytes);
        break;
      case "discarded":
        live = [];
        break;
      case "delta": {
        if (!event.isDone()) break;
        const { below, cutAt } = event.effect;
        live = live.flatMap((one) => (one.position >= below ? [one] : cutAt === null ? [] : cut(one, cutAt)));
        break;
      }
    }
  }
  const [first] = live;
  if (first === undefined) return null;
  let pending: PendingAttributes = {};
  const writes: BufferedWrite[] = [];
  for (const one of live) {
    if (one.kind === "attributes") {
      pending = { ...one.attributes, size: maxOffset(pending.size ?? 0, one.attributes.size ?? 0) };
      continue;
    }
    const { offset, data, isAppended, time, mode } = one.write;
    writes.push({ offset, data, isAppended });
    pending = { ...pending, size: maxOffset(pending.size ?? 0, addOffset(offset, data.length)) };
    if (one.isCut === true) continue;
    pending.mtime = time;
    pending.ctime = time;
    if (mode !== null) pending.mode = mode;
  }
  const bases = events.flatMap((event) => (event.kind === "based" ? [event.base] : []));
  // A commit that was logged before the first write may have been applied after it.
  const earlier = events.filter((event) => event.kind === "based" && event.at < first.position).length;
  return { number, position: first.position, writes, pending, bases: [...bases.slice(earlier), ...bases.slice(0, earlier)] };
}

/** Shifts the writes from the first append on by `bytes`. */
function move(live: readonly Live[], from: Offset, bytes: number): Live[] {
  let isBehind = false;
  return live.map((one) => {
    if (one.kind !== "write" || one.write.offset < from) return one;
    isBehind ||= one.write.isAppended;
    return isBehind ? { ...one, write: { ...one.write, offset: addOffset(one.write.offset, bytes) } } : one;
  });
}

/** The part of an event that survives a truncate. */
function cut(event: Live, size: Offset): Live[] {
  if (event.kind !== "write" || event.write.offset >= size) return [];
  const { offset, data } = event.write;
  return [{ ...event, isCut: true, write: { ...event.write, data: data.subarray(0, distance(offset, size, data.length)) } }];
}
