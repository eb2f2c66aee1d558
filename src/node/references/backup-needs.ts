/**
 * Tells which of a tenant's unreferenced chunks its metadata backup may still refer to: those that have lost a reference since the backup
 * began. The shards list them with that time, so the rule is only a longer grace period. recovery/backup/early-backups.ts keeps it short.
 *
 * A namespace that is deleted for good takes its list along, so its chunks are named here. If each such deletion kept all garbage, a tenant
 * that deletes namespaces more often than it is backed up would never free any space.
 *
 * Where no list exists, the backup needs all chunks until the next one is in the store:
 *
 * - Another process wrote the backup. Its clock may differ, and namespaces may have been deleted or rolled back since.
 * - A large or corrupt namespace was deleted for good.
 * - Corruption has kept an earlier copy in the backup.
 */
import { chunkName } from "#node/metadata/tables/chunk-list.ts";

/** Bounds the chunks of deleted namespaces at about 25 MiB of memory. */
const NAMED_CHUNKS_MAX = 262_144;

/** A point in time by both clocks, because the shards record Date.now(), which may be set back or forward. */
interface Moment {
  readonly wallMs: number;
  readonly monotonicMs: number;
}

export interface BackupStart extends Moment {
  /** The calls of `keep` and `keepAll` that this backup makes up for. */
  readonly lapses: number;
}

const now = (): Moment => ({ wallMs: Date.now(), monotonicMs: performance.now() });

export class BackupNeeds {
  /** Garbage collection is deleting chunks of the stored backup, because the store had no space for a newer one. */
  isWaived = false;
  /** The start of the stored backup, or of the first one while it is being written. It is null without a backup. */
  #since: Moment | null = null;
  #lapses = 0;
  #coveredLapses = 0;
  /** The number of the last lapse whose chunks are unknown. */
  #unnamedLapse = 0;
  /** The number of the lapse that keeps each chunk of a deleted namespace, by chunkName. */
  readonly #named = new Map<string, number>();

  /** The performance.now() from which the backup needs the garbage, or null without a backup. */
  get sinceMs(): number | null {
    return this.#since?.monotonicMs ?? null;
  }

  /** Whether the backup may refer to chunks that no shard lists. */
  get needsUnlisted(): boolean {
    return this.#since !== null && this.#lapses > this.#coveredLapses;
  }

  get needsAll(): boolean {
    return this.#since !== null && this.#unnamedLapse > this.#coveredLapses;
  }

  /** Whether the backup may refer to the chunk, whatever the shards list. */
  needs(id: Uint8Array): boolean {
    return this.needsAll || (this.#named.size > 0 && this.#named.has(chunkName(id)));
  }

  /** For how long before `nowMs` a reference counts as one of the backup; 0 without a backup. */
  ageMs(nowMs: number): number {
    if (this.#since === null) return 0;
    if (this.needsAll) return Number.POSITIVE_INFINITY;
    // A reference may have ended in the millisecond of the backup's start.
    return Math.ceil(Math.max(nowMs - this.#since.wallMs, performance.now() - this.#since.monotonicMs)) + 1;
  }

  /** The store has a backup that this process has not written. */
  noteFound(): void {
    this.#since = now();
    this.keepAll();
  }

  /** The store has no backup. Call it only while none is being written. */
  noteAbsent(): void {
    this.#since = null;
    this.#coveredLapses = this.#lapses;
    this.#named.clear();
    this.isWaived = false;
  }

  /** Keeps all garbage until the next backup. */
  keepAll(): void {
    this.#unnamedLapse = ++this.#lapses;
  }

  /** Keeps the chunks of a deleted namespace until the next backup. `ids` is null if they are unknown. */
  keep(ids: readonly Uint8Array[] | null): void {
    if (ids === null || this.#named.size + ids.length > NAMED_CHUNKS_MAX) this.keepAll();
    else if (this.#since !== null && ids.length > 0) {
      this.#lapses++;
      for (const id of ids) this.#named.set(chunkName(id), this.#lapses);
    }
  }

  /** Call it before a backup reads any shard. */
  beginBackup(): BackupStart {
    const start = { ...now(), lapses: this.#lapses };
    this.#since ??= start;
    return start;
  }

  /** The backup that began at `start` is in the store. */
  finishBackup(start: BackupStart): void {
    this.#since = start;
    this.#coveredLapses = start.lapses;
    for (const [name, lapse] of this.#named) if (lapse <= start.lapses) this.#named.delete(name);
    this.isWaived = false;
  }

  /** Releases the present garbage although the backup refers to it. */
  waive(): void {
    if (this.#since === null) return;
    this.finishBackup(this.beginBackup());
    this.isWaived = true;
  }
}
