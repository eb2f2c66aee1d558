/** Measures what a delta would add to a shard. It compares the delta with the stored rows, and ignores the delta's checks. */

import { pushAll } from "#common/arrays.ts";
import { byteText } from "#common/protocol/codec/byte-text.ts";
import { KIB } from "#common/protocol/limits.ts";
import type { Delta, Put } from "#common/protocol/messages.ts";
import { isChunkKeyKey } from "#common/protocol/model/namespace-epochs.ts";
import { inodeKey, inodeOfKey, isAttrKey, isInodePrefix, isRegionKey, isXattrKey, prefixEnd } from "#common/protocol/model/record-keys.ts";
import type { Growth } from "../engine.ts";
import { type History, RETAINED_COUNTERS_MIN_BYTES } from "../history/history.ts";
import { chunkListBytes } from "../tables/chunk-list.ts";
import { recordBytes, type SizedRow, type Statements } from "../tables/database.ts";
import type { Drops } from "../tables/drops.ts";

/** A rename, a move to the trash or a change of attributes adds less than this. Any more counts as new names. */
const UPKEEP_MAX_BYTES = 8 * KIB;
/** Rows of one deleted prefix that are set against the delta's growth. An inode's attributes come first. */
const PREFIX_ROWS_MAX = 16;

export class GrowthMeter {
  readonly #sql: Statements;
  readonly #drops: Drops;
  readonly #history: History;

  constructor(sql: Statements, drops: Drops, history: History) {
    this.#sql = sql;
    this.#drops = drops;
    this.#history = history;
  }

  /** Never less than the change of the shard's usage, once deferred deletes have finished. */
  measure(delta: Delta): Growth {
    const puts = new Map<string, Put>();
    const sum = { inodes: 0, content: 0, names: 0, attributes: 0, upkeep: 0, freed: 0, isRemoval: false };
    for (const put of delta.puts) {
      if (!put.isAppend) puts.set(byteText(put.key), put);
      else {
        sum.content += put.value.length;
        sum.upkeep += this.#retainedBytes(this.#row(put.key));
      }
    }
    for (const { key, value, chunks } of puts.values()) {
      const old = this.#row(key);
      const change = recordBytes(key, value.length, chunkListBytes(chunks.length)) - (old?.bytes ?? 0);
      if (old === null && isAttrKey(key)) sum.inodes++;
      sum.upkeep += this.#retainedBytes(old);
      sum.isRemoval ||= change < 0 && isRegionKey(key);
      if (change < 0) sum.freed -= change;
      else if (isRegionKey(key)) sum.content += change;
      else if (isChunkKeyKey(key)) sum.upkeep += change;
      else if (old === null || isXattrKey(key)) sum.names += change;
      else sum.attributes += change;
    }
    const deleted = this.#deleted(delta, puts);
    for (const row of deleted.values()) {
      sum.isRemoval = true;
      sum.freed += row.bytes - this.#retainedBytes(row);
      if (isAttrKey(row.key)) sum.inodes--;
    }
    const counters = this.#counters(delta, puts, deleted);
    const small = Math.min(sum.attributes + (sum.isRemoval ? sum.names : 0), UPKEEP_MAX_BYTES);
    const afterFreed = (bytes: number): number => {
      const offset = Math.min(bytes, sum.freed);
      sum.freed -= offset;
      return bytes - offset;
    };
    return {
      inodes: Math.max(0, sum.inodes),
      contentBytes: afterFreed(sum.content),
      nameBytes: afterFreed(sum.names + sum.attributes - small),
      upkeepBytes: afterFreed(sum.upkeep + small + counters.retainedBytes),
      isRemoval: sum.isRemoval,
      hasStrayCounters: counters.hasStray,
    };
  }

  #row(key: Uint8Array): SizedRow | null {
    return this.#drops.has(key) ? null : this.#sql.size.get(key);
  }

  /** The size of a row that stays in the history when it is replaced or deleted. */
  #retainedBytes(row: SizedRow | null): number {
    return row !== null && this.#history.sees(row.version, Number.POSITIVE_INFINITY) ? row.bytes : 0;
  }

  /** The stored rows that the delta deletes and does not put again, by key. */
  #deleted({ deletes, deletePrefixes }: Delta, puts: ReadonlyMap<string, Put>): Map<string, SizedRow> {
    const rows = deletes.flatMap((key) => this.#row(key) ?? []);
    for (const prefix of deletePrefixes) {
      const end = prefixEnd(prefix);
      if (end !== null)
        pushAll(
          rows,
          this.#sql.rangeSizes.all(prefix, end, PREFIX_ROWS_MAX).filter(({ key }) => !this.#drops.has(key)),
        );
    }
    return new Map(rows.map((row) => [byteText(row.key), row] as const).filter(([name]) => !puts.has(name)));
  }

  /** Counters have no size of their own. Each row belongs to an inode, and has one copy for each snapshot at most. */
  #counters(
    { bumps, deletePrefixes }: Delta,
    puts: ReadonlyMap<string, Put>,
    deleted: ReadonlyMap<string, SizedRow>,
  ): { retainedBytes: number; hasStray: boolean } {
    const removed = new Set(deletePrefixes.filter(isInodePrefix).map(inodeOfKey));
    let hasStray = deleted
      .values()
      .some(({ key }) => isAttrKey(key) && !removed.has(inodeOfKey(key)) && this.#sql.counters.get(inodeOfKey(key)) !== null);
    let retainedBytes = 0;
    for (const ino of new Set(bumps.map((bump) => bump.ino))) {
      const key = inodeKey(ino);
      hasStray ||= !puts.has(byteText(key)) && (deleted.has(byteText(key)) || this.#row(key) === null);
      // The history notes that a new directory had no counters, and keeps that note when the directory is gone.
      if (this.#history.snapshots.length > 0 && this.#sql.counters.get(ino) === null) retainedBytes += RETAINED_COUNTERS_MIN_BYTES;
    }
    return { retainedBytes, hasStray };
  }
}
