/**
 * The encoding of journal entries. Writes are frequent, so they have a fixed layout:
 *
 *     namespace u32, flags u32, inode f64, offset f64 or u64, request f64, mtime: seconds f64, nanoseconds u32, mode u32, data
 *
 * Every other entry is a MessagePack array (common/protocol/codec/msgpack.ts). A namespace is its index in the journal's list of names.
 */
import { packInto, unpackMessage } from "#common/protocol/codec/msgpack.ts";
import type { Bump, Check } from "#common/protocol/messages.ts";
import type { Timestamp } from "../posix/clock.ts";
import type { Offset } from "../posix/vfs.ts";
import { decodeInode, encodeInode } from "../records/inode-record.ts";
import type { PendingAttributes } from "../records/pending-attributes.ts";
import type { BufferedEffect, Change, PlainPut } from "../shard/change.ts";
import type { Origin } from "../shard/origin.ts";
import type { RebaseOutcome } from "../shard/rebase-outcome.ts";

export const EntryKind = {
  /** A buffered write. */
  WRITE: 1,
  /** [namespace, inode, attributes]: all pending attributes of a file with buffered writes. */
  ATTRIBUTES: 2,
  /** [namespace, inode, from, bytes]: the appends from this offset on have moved, because another mount changed the file's size. */
  MOVED: 3,
  /** [namespace, inode]: the buffered writes were discarded. */
  DISCARDED: 4,
  /** [namespace, delta id, request, effect]: a delta is in flight for a call that has no reply yet. */
  SENT: 5,
  /** [namespace, delta id, was it applied] */
  RESOLVED: 6,
  /** [namespace, provisional version, change, its unsent chunk, origins]: an acknowledged, buffered change. */
  BUFFERED: 7,
  /** [namespace, provisional version, delta id, durable]: the batch with this version is in flight. */
  BATCH: 8,
  /** [namespace, provisional version, sequence number or SEQ_REBASED] */
  SETTLED: 9,
  /** [namespace, provisional version, delta id, outcome]: the batch was refused, and its rebased delta is in flight. */
  REBASING: 10,
  /** [namespace, inode, generation, size, allocated and ctime]: a state of the file that is no newer than its buffered writes. */
  BASED: 11,
} as const;

/** The placeholder for the sequence number of a batch that was rebased. */
export const SEQ_REBASED = -1;

export const WRITE_HEAD_BYTES = 48;
const FLAG_APPENDED = 1;
const FLAG_HAS_MODE = 2;
const FLAG_BIG_OFFSET = 4;

export interface WriteEntry {
  readonly number: number;
  readonly offset: Offset;
  readonly data: Uint8Array;
  /** The bytes belong at the file's end, wherever that is when they are committed. */
  readonly isAppended: boolean;
  readonly request: number;
  readonly time: Timestamp;
  /** The file's mode after the write, or null if it is unchanged. */
  readonly mode: number | null;
}

export function encodeWrite(view: DataView, at: number, namespace: number, write: WriteEntry): void {
  const { number, offset, isAppended, request, time, mode } = write;
  const isBig = typeof offset === "bigint";
  const flags = (isAppended ? FLAG_APPENDED : 0) | (mode === null ? 0 : FLAG_HAS_MODE) | (isBig ? FLAG_BIG_OFFSET : 0);
  view.setUint32(at, namespace, true);
  view.setUint32(at + 4, flags, true);
  view.setFloat64(at + 8, number, true);
  if (isBig) view.setBigUint64(at + 16, offset, true);
  else view.setFloat64(at + 16, offset, true);
  view.setFloat64(at + 24, request, true);
  view.setFloat64(at + 32, time.sec, true);
  view.setUint32(at + 40, time.nsec, true);
  view.setUint32(at + 44, mode ?? 0, true);
}

/** `data` is a view of the payload. */
export function decodeWrite(payload: Uint8Array): { namespace: number; write: WriteEntry } {
  const view = new DataView(payload.buffer, payload.byteOffset, payload.length);
  const flags = view.getUint32(4, true);
  return {
    namespace: view.getUint32(0, true),
    write: {
      number: view.getFloat64(8, true),
      offset: (flags & FLAG_BIG_OFFSET) !== 0 ? view.getBigUint64(16, true) : view.getFloat64(16, true),
      data: payload.subarray(WRITE_HEAD_BYTES),
      isAppended: (flags & FLAG_APPENDED) !== 0,
      request: view.getFloat64(24, true),
      time: { sec: view.getFloat64(32, true), nsec: view.getUint32(40, true) },
      mode: (flags & FLAG_HAS_MODE) === 0 ? null : view.getUint32(44, true),
    },
  };
}

/** A buffer that is large enough for the largest buffered change, with its chunk. */
const scratch = new Uint8Array(1_280 * 1024);

/** Encodes an entry. The next call overwrites the result. */
export function encodeMessage(message: unknown[]): Uint8Array {
  return packInto(scratch, message);
}

/** Byte strings are copied, because the ring's memory is reused. */
export function decodeMessage(payload: Uint8Array): unknown[] {
  return unpackMessage(new Uint8Array(payload));
}

export function encodeOffset(offset: Offset): number | string {
  return typeof offset === "bigint" ? offset.toString() : offset;
}

export function decodeOffset(encoded: unknown): Offset {
  return typeof encoded === "string" ? BigInt(encoded) : (encoded as number);
}

/** The plaintext of a chunk, and the epoch under which a record references it. */
export interface ChunkEntry {
  readonly epoch: number;
  readonly blocks: readonly Uint8Array[];
}

export function encodeUnsent({ unsent }: Change): unknown {
  return unsent === undefined ? null : [unsent.ref.epoch, unsent.blocks];
}

export function decodeUnsent(encoded: unknown): ChunkEntry[] {
  if (encoded == null) return [];
  const [epoch, blocks] = encoded as [number, Uint8Array[]];
  return [{ epoch, blocks }];
}

export function encodeEffect(effect: BufferedEffect | undefined): unknown {
  if (effect === undefined) return null;
  return [effect.number, effect.below, effect.cutAt === null ? null : encodeOffset(effect.cutAt)];
}

export function decodeEffect(encoded: unknown): BufferedEffect | null {
  if (encoded === null) return null;
  const [number, below, cutAt] = encoded as [number, number, unknown];
  return { number, below, cutAt: cutAt === null ? null : decodeOffset(cutAt) };
}

const NO_TIME: readonly null[] = [null, null];

export function encodeAttributes({ size, mode, uid, gid, atime, mtime, ctime }: PendingAttributes): unknown[] {
  const times = [atime, mtime, ctime].flatMap((time) => (time === undefined ? NO_TIME : [time.sec, time.nsec]));
  return [size === undefined ? null : encodeOffset(size), mode ?? null, uid ?? null, gid ?? null, ...times];
}

export function decodeAttributes(encoded: unknown): PendingAttributes {
  const [size, mode, uid, gid, ...times] = encoded as [unknown, ...(number | null)[]];
  const attributes: PendingAttributes = {};
  if (size !== null) attributes.size = decodeOffset(size);
  if (mode != null) attributes.mode = mode;
  if (uid != null) attributes.uid = uid;
  if (gid != null) attributes.gid = gid;
  for (const [i, name] of (["atime", "mtime", "ctime"] as const).entries()) {
    const [sec, nsec] = [times[2 * i], times[2 * i + 1]];
    if (sec != null && nsec != null) attributes[name] = { sec, nsec };
  }
  return attributes;
}

const CHECK_KINDS = ["version", "absent", "present", "empty", "bumps"] as const;

function encodeCheck(check: Check, real: (version: number) => number): unknown[] {
  const kind = CHECK_KINDS.indexOf(check.kind);
  switch (check.kind) {
    case "version":
      return [kind, check.key, real(check.version)];
    case "absent":
    case "present":
      return [kind, check.key];
    case "empty":
      return [kind, check.prefix];
    case "bumps":
      return [kind, check.ino, check.bumps];
  }
}

function decodeCheck(encoded: unknown): Check {
  const [kind, what, count] = encoded as [number, unknown, number];
  switch (CHECK_KINDS[kind]) {
    case "version":
      return { kind: "version", key: what as Uint8Array, version: count };
    case "absent":
      return { kind: "absent", key: what as Uint8Array };
    case "present":
      return { kind: "present", key: what as Uint8Array };
    case "empty":
      return { kind: "empty", prefix: what as Uint8Array };
    case "bumps":
      return { kind: "bumps", ino: what as number, bumps: count };
    default:
      throw new RangeError(`journal: check of kind ${kind}`);
  }
}

/** `real` translates a provisional version to the node's, if that is known. */
export function encodeChange(change: Change, real: (version: number) => number): unknown[] {
  return [
    change.checks.map((check) => encodeCheck(check, real)),
    (change.puts ?? []).map(({ key, fileId, link, chunks, plaintext, written }) => [key, fileId, link, chunks, plaintext, written ?? null]),
    change.deletes ?? [],
    change.deletePrefixes ?? [],
    (change.bumps ?? []).map(({ ino, links, entries, mtimeSec, mtimeNsec }) => [ino, links, entries, mtimeSec, mtimeNsec]),
    change.leases ?? [],
    encodeEffect(change.buffered),
    change.request ?? 0,
    change.isAppend === true,
    change.changed?.map(({ ino, ranges }) => [ino, ranges?.map(({ start, end }) => [start, end]) ?? null]) ?? null,
  ];
}

export function decodeChange(encoded: unknown): Change {
  const [checks, puts, deletes, deletePrefixes, bumps, leases, effect, request, isAppend, changed] = encoded as [
    unknown[],
    [Uint8Array, string, number, Uint8Array[], Uint8Array, PlainPut["written"] | null][],
    Uint8Array[],
    Uint8Array[],
    [number, number, number, number, number][],
    number[],
    unknown,
    number,
    boolean | undefined,
    [number, [number, number][] | null][] | null | undefined,
  ];
  const buffered = decodeEffect(effect);
  return {
    checks: checks.map(decodeCheck),
    puts: puts.map(
      ([key, fileId, link, chunks, plaintext, written]): PlainPut => ({
        key,
        fileId,
        link,
        chunks,
        plaintext,
        written: written ?? undefined,
      }),
    ),
    deletes,
    deletePrefixes,
    bumps: bumps.map(([ino, links, entries, mtimeSec, mtimeNsec]): Bump => ({ ino, links, entries, mtimeSec, mtimeNsec })),
    leases,
    request,
    isAppend: isAppend === true,
    changed: changed?.map(([ino, ranges]) => ({ ino, ranges: ranges?.map(([start, end]) => ({ start, end })) ?? null })),
    ...(buffered === null ? {} : { buffered }),
  };
}

export function encodeOrigins(origins: readonly (readonly [number, Origin])[]): unknown[] {
  return origins.map(([number, { attributes, parent, anchor, path }]) => [
    number,
    attributes.fileId,
    encodeInode(attributes),
    parent,
    anchor,
    path,
  ]);
}

export function decodeOrigins(encoded: unknown): [number, Origin][] {
  return (encoded as [number, string, Uint8Array, number, number, string][]).map(([number, fileId, record, parent, anchor, path]) => [
    number,
    { attributes: decodeInode(record, fileId), parent, anchor, path },
  ]);
}

export function encodeOutcome({ touched, merged, surviving, dropped, copies, affected, recovered, discarded }: RebaseOutcome): unknown[] {
  return [touched, merged, surviving, dropped, copies, affected, recovered, discarded];
}

export function decodeOutcome(encoded: unknown): RebaseOutcome {
  const [touched, merged, surviving, dropped, copies, affected, recovered, discarded] = encoded as [
    number[],
    [number, number][],
    number[],
    number[],
    [number, number][],
    number[],
    number,
    number,
  ];
  return { touched, merged, surviving, dropped, copies, affected, recovered, discarded };
}
