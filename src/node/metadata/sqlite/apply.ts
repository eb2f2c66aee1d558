/** Applies deltas inside the transaction that the shard has begun. */
import { freeMemory } from "#common/process/free-memory.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { NodeError } from "#common/protocol/errors.ts";
import { APPENDED_RECORD_MAX_BYTES } from "#common/protocol/limits.ts";
import type { Check, Counters, Delta, Put } from "#common/protocol/messages.ts";
import { bumped } from "#common/protocol/model/counters.ts";
import {
  dentryPrefix,
  inodeOfKey,
  isAttrKey,
  isInodePrefix,
  isRegionKey,
  prefixEnd,
  regionPrefix,
} from "#common/protocol/model/record-keys.ts";
import type { ChunkSize, CommitOutcome, NewChunks } from "../engine.ts";
import { commandOf, isCommand } from "../history/commands.ts";
import type { History } from "../history/history.ts";
import type { JournalEntry } from "../journal/journal-entry.ts";
import type { AppliedDeltas } from "../tables/applied-deltas.ts";
import { chunkIdOf, chunkListBytes, chunkName, encodeChunkList, readableChunks, readableIds } from "../tables/chunk-list.ts";
import { dropReference } from "../tables/chunk-refs.ts";
import { type ChunkSizes, sizesByName } from "../tables/chunk-sizes.ts";
import { type RecordTotal, type ReplacedRow, recordBytes, recordCrc, type Statements } from "../tables/database.ts";
import { DROP_AT_ONCE_MAX, type Drops } from "../tables/drops.ts";
import { NO_COUNTERS } from "../tables/reads.ts";

/**
 * The shortest prefix has a kind and inode. A shorter prefix would delete the records of many inodes, whose leases could not be recalled.
 */
const DELETE_PREFIX_MIN_BYTES = 9;
/** Records and references that are written in one step of settling: half a millisecond of work, more for large values. */
const STEP_ITEMS = 128;
const STEP_BYTES = 256 * 1024;
/** Names that are compared in one step. */
const NAMES_STEP_ITEMS = 2_048;
/** Scratch buffer for a record and its appended bytes. SQLite copies from it. */
const joined = new Uint8Array(APPENDED_RECORD_MAX_BYTES);

/** A delta to write: a JournalEntry is one. */
export type WriteRequest = Pick<JournalEntry, "session" | "delta" | "seq" | "timeMs" | "sizes" | "corrections">;

type Moment = Pick<WriteRequest, "seq" | "timeMs">;

export class DeltaApplier {
  readonly #sql: Statements;
  readonly #applied: AppliedDeltas;
  readonly #drops: Drops;
  readonly #history: History;
  readonly #sizes: ChunkSizes;
  /** References that the current delta may still decrement inline. */
  #dropsLeft = 0;
  /** Attribute records in the shard, including the open transaction. */
  inodes = 0;
  readonly total: RecordTotal;
  /** Deferred work of the last delta; see writeLater. */
  #pending: Iterator<void> | null = null;

  constructor(sql: Statements, applied: AppliedDeltas, drops: Drops, history: History, sizes: ChunkSizes, total: RecordTotal) {
    this.#history = history;
    this.#sizes = sizes;
    this.total = total;
    this.#drops = drops;
    this.#sql = sql;
    this.#applied = applied;
  }

  /**
   * Returns the outcome of a delta that fails a check or was already applied; null if it must be applied.
   * @throws NodeError "bad_request", "not_empty"
   */
  check(session: Uint8Array, delta: Delta): CommitOutcome | null {
    this.settle();
    if (isCommand(session, delta)) return null;
    for (const prefix of delta.deletePrefixes) {
      if (prefix.length < DELETE_PREFIX_MIN_BYTES || prefixEnd(prefix) === null) {
        throw new NodeError("bad_request", `expected a prefix of at least ${DELETE_PREFIX_MIN_BYTES} bytes, got ${prefix.length}`);
      }
    }
    this.#refuseRevival(delta);
    const before = this.#applied.find(session, delta.id);
    if (before !== undefined) {
      const counters = delta.bumps.map(({ ino }): Counters => this.#sql.counters.get(ino) ?? { ...NO_COUNTERS });
      return { ok: true, seq: before.seq, counters, replayed: !before.isEmpty };
    }
    const failed: number[] = [];
    let index = 0;
    for (const check of delta.checks) {
      if (!this.#holds(check)) failed.push(index);
      index++;
    }
    if (failed.length > 0) return { ok: false, failed };
    if (delta.isBuffered) this.#requireEmptied(delta);
    this.#requireAppendable(delta);
    this.#applied.checkSpace(session);
    return null;
  }

  /**
   * A batch cannot use an "empty" check, because it may empty the directory itself. But a batch that arrives after its lease expired must
   * not remove a directory that others have filled since.
   */
  #requireEmptied({ deletePrefixes, deletes }: Delta): void {
    const deleted = new Set(deletes.map((key) => byteText(key)));
    for (const ino of new Set(deletePrefixes.filter(isInodePrefix).map(inodeOfKey))) {
      const entries = this.#sql.keysInRange.all(dentryPrefix(ino), dentryPrefix(ino + 1), deleted.size + 1);
      if (entries.some(({ key }) => !deleted.has(byteText(key)))) throw new NodeError("not_empty", `directory ${ino} is not empty`);
    }
  }

  #requireAppendable({ puts, deletes, deletePrefixes }: Delta): void {
    const index = puts.findLastIndex((put) => put.isAppend);
    if (index < 0) return;
    const { key, chunks, value } = puts[index] as Put;
    if (index > 0 || !isRegionKey(key) || chunks.length + deletes.length + deletePrefixes.length > 0)
      throw new NodeError("bad_request", "expected an append as the first put, to a region, without chunks or deletes");
    const old = this.#drops.has(key) ? null : this.#sql.chunks.get(key);
    // A well-formed record is longer than its chunk list, which is rewritten with it.
    if (old === null || Math.max(old.bytes + value.length, old.chunks?.length ?? 0) > APPENDED_RECORD_MAX_BYTES)
      throw new NodeError("bad_request", `expected an append to a record that exists and stays within ${APPENDED_RECORD_MAX_BYTES} bytes`);
  }

  /** Writing to an inode under deferred deletion would force that deletion at once. No client does so: inode numbers are not reused. */
  #refuseRevival({ puts, deletePrefixes }: Delta): void {
    const deleted = new Set(deletePrefixes.filter(isInodePrefix).map(inodeOfKey));
    for (const { key } of puts) {
      if (!isRegionKey(key)) continue;
      const isDeleted = deleted.has(inodeOfKey(key));
      if (this.#drops.hasInode(key) || (isDeleted && this.#drops.references(regionPrefix(inodeOfKey(key))) > DROP_AT_ONCE_MAX)) {
        throw new NodeError("bad_request", `inode ${inodeOfKey(key)} is being deleted`);
      }
    }
  }

  /**
   * Applies the delta without its checks. This is deterministic, which journal replay relies on.
   * @returns the bumped counters @throws NodeError "damaged" or SQLite errors, after which the transaction is unusable
   */
  write(request: WriteRequest): Counters[] {
    this.settle();
    if (request.corrections !== undefined) {
      this.#sizes.correct(request.corrections);
      return [];
    }
    if (isCommand(request.session, request.delta)) {
      this.#history.apply(commandOf(request.delta), { seq: request.seq, timeMs: request.timeMs, inodes: this.inodes });
      return [];
    }
    this.#dropsLeft = DROP_AT_ONCE_MAX;
    for (const prefix of request.delta.deletePrefixes) this.#deletePrefix(prefix, request);
    finish(this.#records(request));
    return this.#bump(request);
  }

  /**
   * Like write, but may defer the records to settle(), so that they add no latency to the response. Every access to records settles first.
   * Deltas that delete content are not deferred, because they record the references to decrement.
   */
  writeLater(request: WriteRequest): Counters[] {
    if (!this.#mayWait(request)) return this.write(request);
    this.settle();
    this.#pending = this.#records(request);
    return this.#bump(request);
  }

  /** Whether settle() would have anything to do. */
  get isPending(): boolean {
    return this.#pending !== null;
  }

  /** Finishes the deferred work. @throws SQLite errors, after which the transaction is unusable */
  settle(): void {
    while (this.#pending !== null) this.settleStep();
  }

  /** Runs one step of the deferred work. @throws SQLite errors, after which the transaction is unusable */
  settleStep(): void {
    const pending = this.#pending;
    if (pending === null) return;
    // Work that throws is not resumed.
    this.#pending = null;
    if (pending.next().done !== true) this.#pending = pending;
  }

  /** Discards the deferred work after a rollback. */
  forgetPending(): void {
    this.#pending = null;
  }

  #mayWait({ session, delta, corrections }: WriteRequest): boolean {
    if (corrections !== undefined) return false;
    return delta.deletePrefixes.length === 0 && !delta.deletes.some(isRegionKey) && !isCommand(session, delta);
  }

  /** Writes the records, a step at a time. */
  *#records({ session, delta, seq, timeMs, sizes }: WriteRequest): Generator<void, void> {
    const sized = sizes === undefined ? null : sizesByName(sizes);
    let items = 0;
    let bytes = 0;
    for (const key of delta.deletes) this.#delete(key, { seq, timeMs });
    for (const put of delta.puts) {
      if (put.isAppend) {
        this.#append(put, seq);
        continue;
      }
      if (this.#drops.has(put.key)) this.#drops.finish(put.key);
      const old = this.#sql.chunks.get(put.key);
      const lost = old === null || this.#history.keep(put.key, old.version, seq) ? null : old;
      if (put.chunks.length > 0 || (lost !== null && lost.chunks !== null))
        yield* this.#moveRefs(lost?.chunks ?? null, put.chunks, timeMs, sized);
      if (old === null && isAttrKey(put.key)) this.inodes++;
      this.total.bytes += recordBytes(put.key, put.value.length, chunkListBytes(put.chunks.length)) - (lost?.bytes ?? 0);
      this.#sql.put.run(put.key, seq, put.link, recordCrc(put.key, seq, put.link, put.value), encodeChunkList(put.chunks), put.value);
      bytes += put.value.length;
      if (++items % STEP_ITEMS === 0 || bytes > STEP_BYTES) {
        bytes = 0;
        yield;
      }
    }
    this.#applied.add(session, delta, seq);
  }

  #append({ key, value }: Put, seq: number): void {
    const old = this.#sql.get.get(key);
    if (old === null || old.value.length + value.length > joined.length)
      throw new NodeError("damaged", `a record of inode ${inodeOfKey(key)} does not match the record that delta ${seq} appended to`);
    const list = this.#sql.chunks.get(key)?.chunks ?? null;
    if (this.#history.keep(key, old.version, seq)) {
      // Both rows now have the old value and its chunks. A repeated id counts each time, because a purge decrements it each time.
      const ids = readableIds(list);
      for (let i = 0; i < ids.length; i++) this.#sql.addRef.run(ids.at(i));
    } else this.total.bytes -= recordBytes(key, old.value.length, list?.length ?? 0);
    joined.set(old.value);
    joined.set(value, old.value.length);
    const whole = joined.subarray(0, old.value.length + value.length);
    // A corrupt record must keep failing its checksum.
    const error = old.crc ^ recordCrc(key, old.version, old.link, old.value);
    this.#sql.setValue.run(seq, (recordCrc(key, seq, old.link, whole) ^ error) >>> 0, whole, key);
    this.total.bytes += recordBytes(key, whole.length, list?.length ?? 0);
    freeMemory(old.value);
  }

  /** A batch bumps one directory hundreds of times: its row is read and written once. */
  #bump({ delta: { bumps }, seq }: WriteRequest): Counters[] {
    const latest = new Map<number, Counters>();
    const afterEach = bumps.map((bump) => {
      const { ino, mtimeSec, mtimeNsec } = bump;
      const after = bumped(latest.get(ino) ?? this.#sql.counters.get(ino) ?? { ...NO_COUNTERS, mtimeSec, mtimeNsec }, bump);
      latest.set(ino, after);
      return after;
    });
    for (const [ino, last] of latest) {
      this.#history.keepCounters(ino, seq);
      this.#sql.setCounters.run(ino, last.links, last.entries, last.mtimeSec, last.mtimeNsec, last.bumps);
    }
    return afterEach;
  }

  #holds(check: Check): boolean {
    switch (check.kind) {
      case "version":
        return !this.#drops.has(check.key) && this.#sql.version.get(check.key)?.version === check.version;
      case "absent":
        return this.#drops.has(check.key) || this.#sql.version.get(check.key) === null;
      case "present":
        return !this.#drops.has(check.key) && this.#sql.version.get(check.key) !== null;
      case "empty": {
        const end = prefixEnd(check.prefix);
        if (end === null || check.prefix.length === 0) throw new NodeError("bad_request", "expected a prefix with an upper bound");
        return this.#sql.anyInRange.get(check.prefix, end) === null;
      }
      case "bumps":
        return (this.#sql.counters.get(check.ino)?.bumps ?? 0) === check.bumps;
    }
  }

  #delete(key: Uint8Array, at: Moment): void {
    if (this.#drops.has(key)) return;
    const old = this.#sql.chunks.get(key);
    if (old === null) return;
    if (isRegionKey(key) && this.#mustWait(key)) {
      this.#drops.note(key, at.seq, at.timeMs);
      return;
    }
    this.#release(key, old, at);
    this.#sql.remove.run(key);
  }

  #deletePrefix(prefix: Uint8Array, at: Moment): void {
    const end = prefixEnd(prefix);
    if (end === null) return;
    const regions = isInodePrefix(prefix) ? regionPrefix(inodeOfKey(prefix)) : null;
    if (regions !== null && (this.#drops.hasInode(regions) || this.#mustWait(regions))) {
      this.#drops.note(regions, at.seq, at.timeMs);
      this.#deleteRange(prefix, regions, at);
      this.#deleteRange(prefixEnd(regions) ?? end, end, at);
    } else this.#deleteRange(prefix, end, at);
    if (regions === null || this.#sql.counters.get(inodeOfKey(prefix)) === null) return;
    this.#history.keepCounters(inodeOfKey(prefix), at.seq);
    this.#sql.removeCounters.run(inodeOfKey(prefix));
  }

  #deleteRange(from: Uint8Array, to: Uint8Array, at: Moment): void {
    const rows = this.#sql.rangeChunks.all(from, to);
    // A record under deferred deletion is released only through its drop entry, which may cover several of these rows.
    for (const row of rows) if (!this.#drops.has(row.key)) this.#release(row.key, row, at);
    for (const { key } of rows) this.#drops.finish(key);
    if (rows.length > 0) this.#sql.removeRange.run(from, to);
  }

  /** Accounts for a record that is about to be removed. */
  #release(key: Uint8Array, { version, chunks, bytes }: ReplacedRow, { seq, timeMs }: Moment): void {
    if (isAttrKey(key)) this.inodes--;
    if (this.#history.keep(key, version, seq)) return;
    if (chunks !== null) finish(this.#moveRefs(chunks, [], timeMs, null));
    this.total.bytes -= bytes;
  }

  /** True if the deletion exceeds this delta's remaining budget. Otherwise charges it to the budget. */
  #mustWait(prefix: Uint8Array): boolean {
    const references = this.#drops.references(prefix);
    if (references > this.#dropsLeft) return true;
    this.#dropsLeft -= references;
    return false;
  }

  /** Adjusts reference counts, in steps. `sized` is null in the entries of earlier releases. */
  *#moveRefs(
    oldList: Uint8Array | null,
    newChunks: readonly Uint8Array[],
    timeMs: number,
    sized: ReadonlyMap<string, ChunkSize> | null,
  ): Generator<void, void> {
    const gone = readableChunks(oldList);
    let items = 0;
    for (const id of newChunks) {
      const name = chunkName(id);
      if (!gone.delete(name)) {
        if (sized === null) this.#sql.addRef.run(id);
        else this.#sizes.addReference(id, sized.get(name));
      }
      if (++items % STEP_ITEMS === 0) yield;
    }
    for (const name of gone) {
      dropReference(this.#sql, chunkIdOf(name), timeMs);
      if (++items % STEP_ITEMS === 0) yield;
    }
  }
}

/** Runs all steps at once. */
function finish(steps: Iterable<void>): void {
  for (const _ of steps);
}

/** Reads a step at a time. */
export function* newChunksOf(sql: Statements, drops: Drops, puts: Delta["puts"]): Generator<void, NewChunks> {
  const added = new Map<string, Uint8Array>();
  const dropped = new Set<string>();
  let items = 0;
  for (const put of puts) {
    if (put.chunks.length === 0) continue;
    const old = readableChunks(drops.has(put.key) ? null : (sql.chunks.get(put.key)?.chunks ?? null));
    const unchanged: string[] = [];
    for (const id of put.chunks) {
      const name = chunkName(id);
      if (old.has(name)) unchanged.push(name);
      else added.set(name, id);
      if (++items % NAMES_STEP_ITEMS === 0) yield;
    }
    for (const name of unchanged) old.delete(name);
    for (const name of old) dropped.add(name);
  }
  const unreferenced: Uint8Array[] = [];
  items = 0;
  for (const id of added.values()) {
    if ((sql.refs.get(id)?.refs ?? 0) === 0) unreferenced.push(id);
    if (++items % STEP_ITEMS === 0 && items < added.size) yield;
  }
  return { added: [...added.values()], unreferenced, dropped };
}
