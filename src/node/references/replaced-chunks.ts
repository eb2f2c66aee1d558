/**
 * The chunks that a tenant's relocations have replaced. A relocation is a delta of compaction or key rotation, which no user has asked for.
 * So its old chunks differ from other garbage in two ways:
 *
 * - The metadata backup needs them for files that nobody has changed, so they stay until the next backup (recovery/backup/early-backups.ts).
 * - Their space is only borrowed from the tenant's users (space/spare-space.ts).
 */
import type { Shard } from "#node/metadata/engine.ts";
import { chunkIdOf, chunkName } from "#node/metadata/tables/chunk-list.ts";

/** Bounds each map at about 25 MiB. */
const CHUNKS_MAX = 262_144;
const NEVER = -1;

export class ReplacedChunks {
  /** The size of the replaced chunks that their namespace no longer uses, until garbage collection has dealt with them. */
  garbageBytes = 0;
  /** Stored sizes by chunkName. */
  readonly #garbage = new Map<string, number>();
  /** The period in which each chunk that the backup needs was replaced, by chunkName. The start of each backup begins a new period. */
  readonly #needed = new Map<string, number>();
  #period = 0;
  /** The last period with a relocation that the backup lacks, and the last one in which the ids of replaced chunks were lost. */
  #lastPeriod = NEVER;
  #unknownPeriod = NEVER;
  #relocationsInFlight = 0;

  /** Dispose of the result when the relocation is applied or has failed. */
  beginRelocation(): Disposable {
    this.#relocationsInFlight++;
    return { [Symbol.dispose]: () => void this.#relocationsInFlight-- };
  }

  /** Call it as soon as a shard has applied the relocation that replaces these chunks. */
  keepForBackup(names: Iterable<string>): void {
    this.#lastPeriod = this.#period;
    for (const name of names) {
      if (this.#needed.size < CHUNKS_MAX) this.#needed.set(name, this.#period);
      else this.keepAllForBackup();
    }
  }

  /** Any chunk may have been replaced since the backup, as after a restart or failover. */
  keepAllForBackup(): void {
    this.#lastPeriod = this.#period;
    this.#unknownPeriod = this.#period;
  }

  isNeededByBackup(id: Uint8Array): boolean {
    return this.#unknownPeriod !== NEVER || (this.#needed.size > 0 && this.#needed.has(chunkName(id)));
  }

  /** The garbage that a new backup would release. Both numbers are Infinity while all of the tenant's garbage waits for one. */
  awaitingBackup(): { chunks: number; bytes: number } {
    if (this.#unknownPeriod !== NEVER) return { chunks: Number.POSITIVE_INFINITY, bytes: Number.POSITIVE_INFINITY };
    const waiting = { chunks: 0, bytes: 0 };
    for (const [name, bytes] of this.#garbage) {
      if (!this.#needed.has(name)) continue;
      waiting.chunks++;
      waiting.bytes += bytes;
    }
    return waiting;
  }

  /** Whether the backup that began `period` may lack a relocation. The default stands for the stored backup. */
  outdatesBackup(period = 0): boolean {
    return this.#relocationsInFlight > 0 || this.#lastPeriod >= period;
  }

  /** Call it before a backup reads any shard. @returns the period that it begins */
  beginBackup(): number {
    return ++this.#period;
  }

  /** The backup that began `period` is in the store. */
  finishBackup(period: number): void {
    for (const [name, replacedIn] of this.#needed) if (replacedIn < period) this.#needed.delete(name);
    if (this.#lastPeriod < period) this.#lastPeriod = NEVER;
    if (this.#unknownPeriod < period) this.#unknownPeriod = NEVER;
  }

  /** Adds those of a relocation's old chunks to `garbageBytes` that the shard counts without using them. @throws NodeError */
  async countGarbage(shard: Shard, names: Iterable<string>): Promise<void> {
    for (const { id, bytes, isCounted, isReferenced } of await shard.chunkRows([...names].map(chunkIdOf))) {
      if (isReferenced || !isCounted || bytes === null || this.#garbage.size >= CHUNKS_MAX) continue;
      this.forgetGarbage(id);
      this.#garbage.set(chunkName(id), bytes);
      this.garbageBytes += bytes;
    }
  }

  /** Call it before a collection takes over the count of these chunks. It can overtake their relocation's countGarbage. @throws NodeError */
  async countBeforeCollection(shard: Shard, ids: readonly Uint8Array[]): Promise<void> {
    const names = this.#needed.size === 0 ? [] : ids.map(chunkName).filter((name) => this.#needed.has(name) && !this.#garbage.has(name));
    if (names.length > 0) await this.countGarbage(shard, names);
  }

  /** The chunk was deleted, or is in use again. */
  forgetGarbage(id: Uint8Array): void {
    if (this.#garbage.size === 0) return;
    const name = chunkName(id);
    this.garbageBytes -= this.#garbage.get(name) ?? 0;
    this.#garbage.delete(name);
  }
}
