/**
 * Tells which of a tenant's unreferenced chunks its metadata backup may still refer to: those that have lost a reference since the backup
 * began. The shards list them with that time, so the rule is only a longer grace period. recovery/backup/early-backups.ts keeps it short.
 *
 * Where no shard has such a list, the backup needs all chunks until the next one is in the store:
 *
 * - Another process wrote the backup. Its clock may differ, and namespaces may have been deleted or rolled back since.
 * - A namespace was deleted for good.
 * - Corruption has kept an earlier copy in the backup.
 */

/** A point in time by both clocks, because the shards record Date.now(), which may be set back or forward. */
interface Moment {
  readonly wallMs: number;
  readonly monotonicMs: number;
}

export interface BackupStart extends Moment {
  /** The calls of `keepAll` that this backup makes up for. */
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

  /** The performance.now() from which the backup needs the garbage, or null without a backup. */
  get sinceMs(): number | null {
    return this.#since?.monotonicMs ?? null;
  }

  get needsAll(): boolean {
    return this.#since !== null && this.#lapses > this.#coveredLapses;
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
    this.isWaived = false;
  }

  /** The backup may refer to chunks that no shard lists. */
  keepAll(): void {
    this.#lapses++;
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
    this.isWaived = false;
  }

  /** Releases the present garbage although the backup refers to it. */
  waive(): void {
    if (this.#since === null) return;
    this.finishBackup(this.beginBackup());
    this.isWaived = true;
  }
}
