/**
 * Keeps the metadata backup whole while compaction and key rotation replace the chunks that it refers to. Garbage collection spares those
 * chunks (references/replaced-chunks.ts) until the next backup. That backup comes ahead of the interval only if their space is
 * needed, or exceeds the size of the backup.
 *
 * Their ids are only in memory. So the backup itself gets a mark before the first of them is replaced, and a node that finds this mark after
 * a restart or failover deletes none of the tenant's chunks before its next backup. A recovered node cannot set the mark
 * before it has taken the store, so a backup from an earlier term of the store counts as marked.
 */
import { MIB } from "#common/protocol/limits.ts";
import type { BackupRenewal } from "#node/maintenance/disposal.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import { type MetadataBackups, PAUSE_FACTOR } from "./metadata-backups.ts";

/** The pause after a failure. It is short, because a deletion on a full store may have made space for the backup. */
const RETRY_MS = 10_000;
/** Less garbage than this is not worth the requests of a backup, however small the databases are. */
const WORTHWHILE_MIN_BYTES = 64 * MIB;
/** Every collection looks the waiting chunks up again, and they crowd its queue. This many take about 0.1 s. */
const WAITING_CHUNKS_MAX = 16_384;

export class EarlyBackups implements BackupRenewal {
  readonly #backups: MetadataBackups;
  /** The performance.now() before which no early backup of the tenant starts; Infinity while one runs. */
  readonly #pausedUntilMs = new WeakMap<Tenant, number>();

  constructor(backups: MetadataBackups) {
    this.#backups = backups;
  }

  /** Resolves when the tenant knows which chunks its backup needs. @throws the store's errors */
  load(tenant: Tenant): Promise<void> {
    return this.#backups.loadMark(tenant);
  }

  /** Starts a backup if it frees more space than it writes, or if the garbage has begun to count towards the tenant's quota. */
  renewIfWorthwhile(tenant: Tenant): void {
    if (this.#isPaused(tenant)) return;
    const { chunks, bytes } = tenant.replaced.awaitingBackup();
    const takesQuota = tenant.exemptBytes > 0 && bytes > tenant.exemptBytes;
    const isWorthwhile = bytes >= Math.max(WORTHWHILE_MIN_BYTES, this.#backups.storedBytes(tenant));
    if (isWorthwhile || takesQuota || chunks >= WAITING_CHUNKS_MAX) this.#start(tenant);
  }

  /** Starts a backup if it frees any space. Call it when a client waits for space, or the store is nearly full. */
  renewForSpace(tenant: Tenant): void {
    if (!this.#isPaused(tenant) && tenant.replaced.awaitingBackup().chunks > 0) this.#start(tenant);
  }

  #isPaused(tenant: Tenant): boolean {
    // The regular rounds repeat such a backup, which frees nothing until the corruption is gone.
    if (this.#backups.isHeldBack(tenant)) return true;
    return performance.now() < (this.#pausedUntilMs.get(tenant) ?? 0);
  }

  #start(tenant: Tenant): void {
    this.#pausedUntilMs.set(tenant, Number.POSITIVE_INFINITY);
    void this.#backups.backUpNow(tenant).then((tookMs) => {
      this.#pausedUntilMs.set(tenant, performance.now() + (tookMs === null ? RETRY_MS : tookMs * PAUSE_FACTOR));
    });
  }

  /** Lets `kiseki gc` delete all replaced chunks. If the backup fails, they stay. @throws as `load` */
  async renew(tenant: Tenant): Promise<void> {
    await this.load(tenant);
    if (tenant.replaced.outdatesBackup()) await this.#backups.backUpNow(tenant);
  }
}
