/**
 * Keeps the metadata backup whole while compaction and key rotation replace the chunks that it refers to. Garbage collection spares those
 * chunks (tenant/references/replaced-chunks.ts), and asks for a backup ahead of the interval, which releases them.
 *
 * Their ids are only in memory. So the backup itself gets a mark before the first of them is replaced, and a node that finds this mark after
 * a restart or failover deletes none of the tenant's chunks before its next backup.
 */
import type { BackupRenewal } from "#node/maintenance/disposal.ts";
import type { Tenant } from "#node/tenant/tenant.ts";
import type { MetadataBackups } from "./metadata-backups.ts";

/** A pause of this many times a backup's duration keeps early backups to a tenth of the time, however large the databases are. */
const PAUSE_FACTOR = 9;
/** The pause after a failure. It is short, because a deletion on a full store may have made space for the backup. */
const RETRY_MS = 10_000;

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

  /** Starts a backup of the tenant, unless the last one was too recent. */
  renewSoon(tenant: Tenant): void {
    if (performance.now() < (this.#pausedUntilMs.get(tenant) ?? 0)) return;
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
